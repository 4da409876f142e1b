import io.lettuce.core.*;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.masterreplica.MasterReplica;
import java.io.File;
import java.time.Duration;
import java.util.Map;

/** The first argument is "plain", which asks for the master at each reconnect, or "master-replica", which follows events. */
public class LettuceWriter {
    public static void main(String[] args) throws Exception {
        RedisURI.Builder master = withLogin(RedisURI.builder()).withSentinelMasterId("mymaster");
        for (int index = 2; index < args.length; index++) {
            String[] address = args[index].split(":");
            master.withSentinel(withLogin(RedisURI.Builder.redis(address[0], Integer.parseInt(address[1]))).build());
        }
        RedisClient client = RedisClient.create();
        if (System.getenv("REDIS_CA") != null) {
            SslOptions tls = SslOptions.builder().trustManager(new File(System.getenv("REDIS_CA"))).build();
            client.setOptions(ClientOptions.builder().sslOptions(tls).build());
        }
        StatefulRedisConnection<String, String> connection = args[0].equals("plain")
            ? client.connect(master.build())
            : MasterReplica.connect(client, StringCodec.UTF8, master.build());
        for (int number = 0; ; ) {
            Thread.sleep(20);
            try {
                connection.sync().xadd(args[1], Map.of("number", String.valueOf(number)));
                System.out.println(number++);
            } catch (RedisException | java.util.concurrent.CancellationException error) {
                System.err.println(error);
            }
        }
    }

    static RedisURI.Builder withLogin(RedisURI.Builder uri) {
        if (System.getenv("REDIS_USER") != null) {
            uri.withAuthentication(System.getenv("REDIS_USER"), System.getenv("REDIS_PASSWORD")).withSsl(true);
        }
        return uri.withTimeout(Duration.ofSeconds(10));
    }
}
