// The edge node plant/line with the device press. Tahu's EdgeClient assigns the aliases and the sequence numbers.
// A text on the device's command topic names the next step of the test.
//
//   java TahuNode.java URL USER PASSWORD

import java.math.BigInteger;
import java.util.*;
import java.util.concurrent.*;
import org.eclipse.paho.client.mqttv3.MqttMessage;
import org.eclipse.tahu.edge.EdgeClient;
import org.eclipse.tahu.edge.api.MetricHandler;
import org.eclipse.tahu.message.*;
import org.eclipse.tahu.message.model.*;
import org.eclipse.tahu.model.MqttServerDefinition;
import org.eclipse.tahu.mqtt.*;

public class TahuNode implements MetricHandler, ClientCallback {
  static final EdgeNodeDescriptor NODE = new EdgeNodeDescriptor("plant", "line");
  static final String DEVICE = "press";
  static final long BD_SEQ = 7;
  static final Map<MetricDataType, Object> TYPES = Map.ofEntries(
      Map.entry(MetricDataType.Int8, (byte) -12),
      Map.entry(MetricDataType.Int16, (short) -1234),
      Map.entry(MetricDataType.Int32, Integer.MIN_VALUE),
      Map.entry(MetricDataType.Int64, Long.MIN_VALUE + 1),
      Map.entry(MetricDataType.UInt8, (short) 255),
      Map.entry(MetricDataType.UInt16, 65535),
      Map.entry(MetricDataType.UInt32, 4294967295L),
      Map.entry(MetricDataType.UInt64, new BigInteger("18446744073709551615")),
      Map.entry(MetricDataType.Float, -21.1f),
      Map.entry(MetricDataType.Double, 0.125),
      Map.entry(MetricDataType.Boolean, true),
      Map.entry(MetricDataType.DateTime, new Date(1700000000000L)),
      Map.entry(MetricDataType.String, "Gr\u00f6\u00dfe"),
      Map.entry(MetricDataType.Text, "running"),
      Map.entry(MetricDataType.UUID, "123e4567-e89b-12d3-a456-426614174000"));

  final BlockingQueue<Map.Entry<String, byte[]>> received = new LinkedBlockingQueue<>();
  EdgeClient client;
  int births;

  public static void main(String[] args) throws Exception {
    var node = new TahuNode();
    var server = new MqttServerDefinition(new MqttServerName("gateway"), new MqttClientId("line", false),
        new MqttServerUrl(args[0]), args[1], args[2], 30, node.getDeathTopic());
    node.client = new EdgeClient(node, NODE, List.of(DEVICE), null, true, 0L, List.of(server), node, null);
    new Thread(node.client).start();
    while (true) {
      var message = node.received.take();
      if (message.getKey().contains("/NCMD/")) {
        node.handleCommand(new SparkplugBPayloadDecoder().buildFromByteArray(message.getValue(), null));
      } else if (message.getKey().contains("/DCMD/")) {
        node.runStep(new String(message.getValue()));
      }
    }
  }

  void handleCommand(SparkplugBPayload command) {
    Metric metric = command.getMetrics().get(0);
    if (metric.getName().equals("Node Control/Rebirth") && metric.getValue().equals(true)) {
      client.handleRebirthRequest(true);
    }
  }

  void runStep(String step) throws Exception {
    switch (step) {
      case "types" -> client.publishDeviceData(DEVICE, allTypes(true));
      case "faults" -> {
        Metric historical = metric("Births", MetricDataType.Int32, -7);
        historical.setHistorical(true);
        Metric bad = pressure(0.0, "Quality", PropertyDataType.Int32, 0);
        client.publishDeviceData(DEVICE, payload(historical, bad, metric("Types/Int8", MetricDataType.Int8, null)));
      }
      case "members" -> {
        client.publishNodeData(payload(instance("Bearing1", "Bearing", metric("temp", MetricDataType.Int32, 48))));
        Metric front = instance("Front", "Bearing",
            metric("temp", MetricDataType.Int32, null), metric("speed", MetricDataType.Int32, 901));
        client.publishDeviceData(DEVICE, payload(instance("Motor", "Drive", front)));
      }
      case "null instance" -> client.publishDeviceData(DEVICE, payload(metric("Motor", MetricDataType.Template, null)));
      case "gap" -> {
        client.getNextSeqNum();
        runStep("types");
      }
      case "unplug" -> client.publishDeviceDeath(DEVICE);
      case "plug" -> {
        SparkplugBPayload birth = allTypes(false);
        birth.addMetric(metric("Births", MetricDataType.Int32, births));
        birth.addMetric(pressure(181.5, "engUnit", PropertyDataType.String, "bar"));
        birth.addMetric(instance("Motor", "Drive", drive()));
        client.publishDeviceBirth(DEVICE, birth);
      }
      default -> throw new IllegalArgumentException(step);
    }
  }

  static Metric metric(String name, MetricDataType type, Object value) throws Exception {
    return new Metric.MetricBuilder(name, type, value).createMetric();
  }

  static Metric pressure(double value, String key, PropertyDataType type, Object property) throws Exception {
    return withProperty(metric("Pressure", MetricDataType.Double, value), key, type, property);
  }

  static Metric withProperty(Metric metric, String key, PropertyDataType type, Object property) throws Exception {
    var properties = new PropertySet.PropertySetBuilder().addProperty(key, new PropertyValue<>(type, property));
    metric.setProperties(properties.createPropertySet());
    return metric;
  }

  static Metric instance(String name, String type, Metric... members) throws Exception {
    var template = new Template.TemplateBuilder().templateRef(type).definition(false).addMetrics(List.of(members));
    return metric(name, MetricDataType.Template, template.createTemplate());
  }

  static Metric definition(String type, Metric... members) throws Exception {
    var template = new Template.TemplateBuilder().definition(true).addMetrics(List.of(members));
    return metric(type, MetricDataType.Template, template.createTemplate());
  }

  static Metric[] bearing(int temp, int speed) throws Exception {
    Metric temperature = metric("temp", MetricDataType.Int32, temp);
    withProperty(temperature, "engUnit", PropertyDataType.String, "\u00b0C");
    return new Metric[] {temperature, metric("speed", MetricDataType.Int32, speed)};
  }

  static Metric[] drive() throws Exception {
    return new Metric[] {instance("Front", "Bearing", bearing(30, 900)), metric("on", MetricDataType.Boolean, true)};
  }

  static SparkplugBPayload payload(Metric... metrics) {
    var builder = new SparkplugBPayload.SparkplugBPayloadBuilder().setTimestamp(new Date());
    return builder.addMetrics(List.of(metrics)).createPayload();
  }

  static SparkplugBPayload allTypes(boolean hasValues) throws Exception {
    SparkplugBPayload payload = payload(metric("Curve", MetricDataType.Int32Array, new Integer[] {1, 2}));
    for (var type : TYPES.entrySet()) {
      payload.addMetric(metric("Types/" + type.getKey(), type.getKey(), hasValues ? type.getValue() : null));
    }
    return payload;
  }

  public void publishBirthSequence() {
    births++;
    try {
      var birth = new SparkplugBPayloadMap.SparkplugBPayloadMapBuilder().setTimestamp(new Date());
      birth.addMetric(metric("bdSeq", MetricDataType.Int64, BD_SEQ));
      birth.addMetric(metric("Births", MetricDataType.Int32, births));
      birth.addMetric(definition("Bearing", bearing(0, 0)));
      birth.addMetric(definition("Drive", drive()));
      Metric bearing = instance("Bearing1", "Bearing", bearing(47, 1450));
      ((Template) bearing.getValue()).addParameter(new Parameter("serial", ParameterDataType.String, "B-17"));
      birth.addMetric(bearing);
      client.publishNodeBirth(birth.createPayload());
      runStep("plug");
    } catch (Exception error) {
      throw new IllegalStateException(error);
    }
  }

  public Topic getDeathTopic() {
    return new Topic("spBv1.0", NODE, MessageType.NDEATH);
  }

  public byte[] getDeathPayloadBytes() throws Exception {
    return new SparkplugBPayloadEncoder().getBytes(payload(metric("bdSeq", MetricDataType.Int64, BD_SEQ)), false);
  }

  public boolean hasMetric(SparkplugDescriptor owner, String name) {
    return true;
  }

  public void messageArrived(MqttServerName server, MqttServerUrl url, MqttClientId id, String topic, MqttMessage message) {
    received.add(Map.entry(topic, message.getPayload()));
  }

  public void connectionLost(MqttServerName server, MqttServerUrl url, MqttClientId id, Throwable cause) {}

  public void connectComplete(boolean isReconnection, MqttServerName server, MqttServerUrl url, MqttClientId id) {}

  public void shutdown() {}
}
