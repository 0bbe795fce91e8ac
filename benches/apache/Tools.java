import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.io.PrintStream;
import java.lang.reflect.Method;
import java.util.Arrays;

/**
 * Runs Kafka's performance tools as threads of one JVM, so that their code is compiled only once.
 *
 * A line of input is an id, a class, its entry method and the arguments, separated by tabs. When that tool
 * has ended, one line of output has the id, "ok" or "failed", and the tool's lines, separated likewise.
 */
public class Tools {
  private static final PrintStream ANSWERS = System.out;
  private static final InheritableThreadLocal<ByteArrayOutputStream> OUTPUT = new InheritableThreadLocal<>();

  public static void main(String[] unused) throws Exception {
    OUTPUT.set(new ByteArrayOutputStream());
    System.setOut(new PrintStream(new OutputStream() {
      @Override
      public void write(int value) {
        OUTPUT.get().write(value);
      }
    }));
    System.setErr(System.out);
    new BufferedReader(new InputStreamReader(System.in))
        .lines()
        .forEach(line -> new Thread(() -> run(line.split("\t"))).start());
    Runtime.getRuntime().halt(0);
  }

  private static void run(String[] words) {
    OUTPUT.set(new ByteArrayOutputStream());
    String outcome = "ok";
    try {
      Method entry = Class.forName("org.apache.kafka.tools." + words[1]).getDeclaredMethod(words[2], String[].class);
      entry.setAccessible(true);
      entry.invoke(null, (Object) Arrays.copyOfRange(words, 3, words.length));
    } catch (Throwable error) {
      error.printStackTrace();
      outcome = "failed";
    }
    ANSWERS.println(String.join("\t", words[0], outcome, OUTPUT.get().toString().replaceAll("\\R", "\t")));
  }
}
