import java.nio.charset.StandardCharsets;
import java.util.HexFormat;
import javax.security.auth.x500.X500Principal;

/** Prints the name of each subject. Arguments and output are in hexadecimal. */
public class Subjects {
    public static void main(String[] subjects) {
        HexFormat hex = HexFormat.of();
        for (String subject : subjects) {
            String name = new X500Principal(hex.parseHex(subject)).getName();
            System.out.println(hex.formatHex(name.getBytes(StandardCharsets.UTF_8)));
        }
    }
}
