import com.google.protobuf.ByteString;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Arrays;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.utils.Utils;

/**
 * Reads and writes enveloped records with Kafka's own client. `Envelopes` must be generated from
 * docs/compatibility/dsh/envelopes.proto.
 *
 * <p>The first argument is the broker's address. Each further argument is a command:
 *
 * <ul>
 *   <li>"read TOPIC LEVELS" prints the records, and fails if one is in the wrong partition.
 *   <li>"write TOPIC LEVELS KEY [PAYLOAD]" writes a retained record.
 * </ul>
 *
 * <p>LEVELS is the number of key levels that select the partition.
 */
public class JavaClient {
    public static void main(String[] arguments) throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", arguments[0]);
        try (var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
                var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer())) {
            for (var command : Arrays.copyOfRange(arguments, 1, arguments.length)) {
                var words = command.split(" ");
                var levels = Integer.parseInt(words[2]);
                if (words[0].equals("read")) {
                    read(consumer, words[1], levels);
                } else {
                    write(producer, words[1], levels, words[3], words.length > 4 ? words[4] : null);
                }
            }
        }
    }

    static int partition(String key, int levels, int partitions) {
        var all = Arrays.asList(key.split("/", -1));
        var prefix = String.join("/", all.subList(0, Math.min(levels, all.size())));
        return Utils.toPositive(Utils.murmur2(prefix.getBytes(StandardCharsets.UTF_8))) % partitions;
    }

    static void read(KafkaConsumer<byte[], byte[]> consumer, String topic, int levels) throws Exception {
        var partitions = consumer.partitionsFor(topic).stream()
                .map(info -> new TopicPartition(topic, info.partition()))
                .toList();
        consumer.assign(partitions);
        consumer.seekToBeginning(partitions);
        var ends = consumer.endOffsets(partitions);
        while (partitions.stream().anyMatch(partition -> consumer.position(partition) < ends.get(partition))) {
            for (var record : consumer.poll(Duration.ofMillis(100))) {
                var key = Envelopes.KeyEnvelope.parseFrom(record.key());
                // The test writes a marker to every partition.
                if (key.getKey().startsWith("marker/")) {
                    continue;
                }
                var value = Envelopes.DataEnvelope.parseFrom(record.value());
                if (record.partition() != partition(key.getKey(), levels, partitions.size())) {
                    throw new AssertionError(key.getKey() + " is in the wrong partition: " + record.partition());
                }
                var header = key.getHeader();
                var payload = value.hasPayload() ? value.getPayload().toStringUtf8() : "(deleted)";
                System.out.printf("%s %s %s %s %s %s%n", topic, header.getIdentifier().getTenant(),
                        header.getRetained(), header.getQos(), key.getKey(), payload);
            }
        }
    }

    static void write(KafkaProducer<byte[], byte[]> producer, String topic, int levels, String key, String payload)
            throws Exception {
        var identity = Envelopes.Identity.newBuilder().setTenant(topic.substring(topic.lastIndexOf('.') + 1));
        var header = Envelopes.KeyHeader.newBuilder()
                .setIdentifier(identity)
                .setRetained(true)
                .setQos(Envelopes.QoS.RELIABLE);
        var keyBytes = Envelopes.KeyEnvelope.newBuilder().setHeader(header).setKey(key).build().toByteArray();
        var value = Envelopes.DataEnvelope.newBuilder();
        if (payload != null) {
            value.setPayload(ByteString.copyFromUtf8(payload));
        }
        var partition = partition(key, levels, producer.partitionsFor(topic).size());
        producer.send(new ProducerRecord<>(topic, partition, keyBytes, value.build().toByteArray())).get();
    }
}
