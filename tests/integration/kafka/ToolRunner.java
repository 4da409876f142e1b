import java.io.*;
import java.lang.reflect.InvocationTargetException;
import java.util.*;
import org.apache.kafka.common.utils.Exit;

/**
 * Runs Kafka's tools in one JVM. An input line has a tool's standard input, main class and arguments, separated by
 * tabs. An output line has its exit status and what it printed. Standard input and output are in Base64.
 */
public class ToolRunner {
    static final ByteArrayOutputStream printed = new ByteArrayOutputStream();
    static final Deque<Runnable> hooks = new ArrayDeque<>();
    static volatile String result;

    /** Keeps the first result, because a tool may catch the error that stands in for its exit. */
    static void finish(int status) {
        while (!hooks.isEmpty()) hooks.remove().run();
        if (result == null) result = status + " " + Base64.getEncoder().encodeToString(printed.toByteArray());
    }

    public static void main(String[] ignored) throws Exception {
        BufferedReader commands = new BufferedReader(new InputStreamReader(System.in));
        PrintStream results = System.out, capture = new PrintStream(printed, true);
        System.setOut(capture);
        System.setErr(capture);
        Exit.setShutdownHookAdder((name, hook) -> hooks.add(hook));
        Exit.setExitProcedure((status, message) -> {
            finish(status);
            throw new Error("exit");
        });
        for (String line; (line = commands.readLine()) != null; ) {
            String[] words = line.split("\t", -1);
            printed.reset();
            result = null;
            System.setIn(new ByteArrayInputStream(Base64.getDecoder().decode(words[0])));
            try {
                Object arguments = Arrays.copyOfRange(words, 2, words.length);
                Class.forName(words[1]).getMethod("main", String[].class).invoke(null, arguments);
                finish(0);
            } catch (InvocationTargetException error) {
                error.getCause().printStackTrace();
                finish(1);
            }
            results.println(result);
        }
    }
}
