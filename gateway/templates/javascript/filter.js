// Passes the messages whose temperature is above a limit. Settings: {"limit": 20}.

export default function filter(message, settings) {
  return message.values.temperature > settings.limit;
}
