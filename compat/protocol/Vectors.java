import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.JsonNodeFactory;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.File;
import java.io.IOException;
import java.io.PrintStream;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.HexFormat;
import java.util.List;
import java.util.Set;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.protocol.Message;
import org.apache.kafka.common.protocol.MessageUtil;

/**
 * Prints the bytes that Apache Kafka's encoder writes for sample values of messages, in each version.
 *
 * <p>The arguments are pairs of a definition's file, in the normal form, and the class of that message. Each line of
 * output is JSON with the name, version, hex and json of one sample. The first of a version has only default values.
 */
public final class Vectors {
    private static final JsonNodeFactory NODES = JsonNodeFactory.instance;

    /** How a sample differs from one in which every field has an ordinary value. */
    private enum Variation {
        NONE,
        /** Negative or very large numbers, and text with NUL and characters of four bytes. */
        EXTREME,
        /** The zero of each type, which for a tagged field may differ from its default. */
        ZERO,
        /** The following ones apply to the fields of one level of nesting, so that the levels above it exist. */
        NULL,
        EMPTY,
        UNTAGGED
    }

    private Vectors() {}

    public static void main(String[] args) throws IOException, ReflectiveOperationException {
        PrintStream out = new PrintStream(System.out, false, StandardCharsets.UTF_8);
        for (int at = 0; at < args.length; at += 2) {
            JsonNode definition = new ObjectMapper().readTree(new File(args[at]));
            String[] valid = definition.get("validVersions").asText().split("-");
            for (short version = Short.parseShort(valid[0]); version <= Short.parseShort(valid[valid.length - 1]); version++) {
                print(definition, Class.forName(args[at + 1]), version, out);
            }
        }
        out.flush();
    }

    private static void print(JsonNode definition, Class<?> type, short version, PrintStream out)
            throws ReflectiveOperationException {
        Class<?> converter = Class.forName(type.getName() + "JsonConverter");
        List<JsonNode> samples = new ArrayList<>(List.of(NODES.missingNode()));
        for (Variation variation : Variation.values()) {
            int levels = variation.compareTo(Variation.NULL) < 0 ? 1 : levels(definition);
            for (int level = 0; level < levels; level++) {
                samples.add(new Sample(version, variation, level).struct(definition, 0));
            }
        }

        Set<String> printed = new HashSet<>();
        for (JsonNode sample : samples) {
            Object message = sample.isMissingNode()
                    ? type.getConstructor().newInstance()
                    : converter.getMethod("read", JsonNode.class, short.class).invoke(null, sample, version);
            ByteBuffer buffer = MessageUtil.toByteBufferAccessor((Message) message, version).buffer();
            byte[] bytes = new byte[buffer.remaining()];
            buffer.get(bytes);
            String hex = HexFormat.of().formatHex(bytes);
            if (!printed.add(hex)) {
                continue;
            }

            // Unlike the sample, Kafka's JSON leaves out a tagged field that has its default.
            JsonNode json = (JsonNode) converter.getMethod("write", type, short.class).invoke(null, message, version);
            ObjectNode line = NODES.objectNode().put("name", definition.get("name").asText());
            out.println(line.put("version", version).put("hex", hex).set("json", withRecords(json, sample)).toString());
        }
    }

    /** How deeply the structs of a definition are nested. */
    private static int levels(JsonNode struct) {
        int deepest = 0;
        for (JsonNode field : struct.path("fields")) {
            deepest = Math.max(deepest, levels(field));
        }
        return struct.has("fields") ? deepest + 1 : 0;
    }

    /** Kafka's JSON has empty bytes in place of records. This puts those of the sample back. */
    private static JsonNode withRecords(JsonNode json, JsonNode sample) {
        if (json instanceof ObjectNode object) {
            object.properties().forEach(it -> it.setValue(withRecords(it.getValue(), sample.path(it.getKey()))));
        } else if (json instanceof ArrayNode array) {
            for (int at = 0; at < array.size(); at++) {
                array.set(at, withRecords(array.get(at), sample.path(at)));
            }
        }
        return json.isBinary() && sample.isBinary() ? sample : json;
    }

    /** Builds one value of a message, as the JSON that Kafka's converters read. */
    private static final class Sample {
        private final short version;
        private final Variation variation;
        private final int variedLevel;
        /** Gives each field another value, so that two exchanged fields show. */
        private int count;

        Sample(short version, Variation variation, int variedLevel) {
            this.version = version;
            this.variation = variation;
            this.variedLevel = variedLevel;
        }

        JsonNode struct(JsonNode owner, int level) {
            ObjectNode struct = NODES.objectNode();
            for (JsonNode field : owner.get("fields")) {
                if (has(field, "versions") && !(varies(Variation.UNTAGGED, level) && has(field, "taggedVersions"))) {
                    String name = field.get("name").asText();
                    struct.set(Character.toLowerCase(name.charAt(0)) + name.substring(1), field(field, level));
                }
            }
            return struct;
        }

        private JsonNode field(JsonNode field, int level) {
            String type = field.get("type").asText();
            if (varies(Variation.NULL, level) && has(field, "nullableVersions")) {
                return NODES.nullNode();
            }
            if (!type.startsWith("[]")) {
                return value(field, type, level);
            }

            ArrayNode array = NODES.arrayNode();
            int size = varies(Variation.EMPTY, level) ? 0 : variation == Variation.NONE ? 2 : 1;
            while (array.size() < size) {
                array.add(value(field, type.substring(2), level));
            }
            return array;
        }

        private JsonNode value(JsonNode field, String type, int level) {
            if (field.has("fields")) {
                return struct(field, level + 1);
            }

            int number = ++count % 100 + 1;
            return switch (type) {
                case "bool" -> NODES.booleanNode(pick(false, true, true));
                case "int8" -> NODES.numberNode(pick(0, number, Byte.MIN_VALUE + number));
                case "int16" -> NODES.numberNode(pick(0, 300 + number, Short.MIN_VALUE + number));
                case "uint16" -> NODES.numberNode(pick(0, 300 + number, 0xffff - number));
                case "int32" -> NODES.numberNode(pick(0, 70_000 + number, Integer.MIN_VALUE + number));
                case "uint32" -> NODES.numberNode(pick(0L, 70_000L + number, 0xffff_ffffL - number));
                case "int64" -> NODES.numberNode(pick(0L, (1L << 33) + number, Long.MIN_VALUE + number));
                case "float64" -> NODES.numberNode(pick(0.0, number + 0.25, -Double.MIN_VALUE));
                case "uuid" -> NODES.textNode(pick(Uuid.ZERO_UUID, new Uuid(7, number), new Uuid(-1, -number)).toString());
                case "string" -> NODES.textNode(pick("", "text-" + number, "\0\u00e9\ud83d\ude00".repeat(20) + number));
                case "bytes", "records" -> NODES.binaryNode(pick(new byte[0], new byte[] {1, (byte) number}, new byte[130]));
                default -> throw new IllegalArgumentException("unknown type " + type);
            };
        }

        private <T> T pick(T zero, T ordinary, T extreme) {
            return variation == Variation.ZERO ? zero : variation == Variation.EXTREME ? extreme : ordinary;
        }

        private boolean varies(Variation wanted, int level) {
            return variation == wanted && level == variedLevel;
        }

        /** Whether the field has this key, and its range has the sample's version. */
        private boolean has(JsonNode field, String key) {
            if (!field.has(key)) {
                return false;
            }
            String[] range = field.get(key).asText().replace("+", "-" + Short.MAX_VALUE).split("-");
            return Short.parseShort(range[0]) <= version && version <= Short.parseShort(range[range.length - 1]);
        }
    }
}
