// Publishes a message on the gateway's broker.

import { request } from "../../lib/api.js";
import { checkbox, field, formDialog, input, select, textArea } from "../../lib/form.js";
import { count } from "../../lib/format.js";
import { toast } from "../../lib/ui.js";

/** @param {string} topic */
export function openPublishDialog(topic) {
  formDialog("Publish a message", {
    submitText: "Publish",
    async submit(values, close) {
      const json = { ...values, qos: Number(values.qos) };
      const { receivers } = await request("POST", "/tidegate/v1/mqtt/messages", { json });
      close();
      toast(`Published to ${count(receivers, "subscriber")}.`);
    },
  },
  field("Topic", input("topic", topic, { required: true })),
  field("Payload", textArea("payload"), "To delete a retained message, retain an empty one."),
  field("QoS", select("qos", ["0", "1", "2"], "1")),
  checkbox("retain", "Retain"));
}
