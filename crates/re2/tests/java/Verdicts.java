import com.google.re2j.Pattern;
import com.google.re2j.PatternSyntaxException;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.HexFormat;

/**
 * Prints the verdicts of RE2/J. Each line of the file has an expression and some names, in hexadecimal and separated
 * by commas. Each line of the output has the error, or for each name a 1 if it matches and a 0 if not.
 */
public final class Verdicts {
    private Verdicts() {}

    public static void main(String[] args) throws IOException {
        StringBuilder output = new StringBuilder();
        for (String line : Files.readAllLines(Path.of(args[0]))) {
            String[] texts = Arrays.stream(line.split(",", -1)).map(Verdicts::decode).toArray(String[]::new);
            try {
                Pattern pattern = Pattern.compile(texts[0]);
                for (int index = 1; index < texts.length; index++) {
                    output.append(pattern.matcher(texts[index]).matches() ? '1' : '0');
                }
            } catch (PatternSyntaxException error) {
                output.append(error.getDescription());
            }
            output.append('\n');
        }
        System.out.print(output);
    }

    private static String decode(String hex) {
        return new String(HexFormat.of().parseHex(hex), StandardCharsets.UTF_8);
    }
}
