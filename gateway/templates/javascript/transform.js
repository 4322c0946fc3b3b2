// Corrects the temperature by an offset. Settings: {"offset": -0.5}.

export default function transform(message, settings) {
  // The body keeps the form of a measurement, so that every output format still finds its values.
  const series = message.body.temperature?.temperature;
  if (typeof series?.value === "number") series.value += settings.offset;
  return message;
}
