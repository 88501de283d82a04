package drivers;

import java.util.function.Supplier;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.jedis.JedisConnectionFactory;
import org.springframework.data.redis.core.StringRedisTemplate;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.Jedis;

/**
 * Pops the list queue:reset several times, each with a new connection, and prints the elements'
 * lengths. These libraries close a connection with a reset.
 */
final class Resets {
  private record Client(Runnable ping, Supplier<String> pop, Runnable close) {}

  private static Client connect(String library, String host, int port) {
    if (library.equals("valkey-java")) {
      var config = io.valkey.DefaultJedisClientConfig.builder().build();
      var client = new io.valkey.Jedis(host, port, config);
      return new Client(client::ping, () -> client.rpop("queue:reset"), client::close);
    }
    if (library.equals("Spring")) { // it adds its own name to that of Jedis
      var factory = new JedisConnectionFactory(new RedisStandaloneConfiguration(host, port));
      var template = new StringRedisTemplate(factory);
      factory.start();
      return new Client(() -> template.hasKey("other"),
          () -> template.opsForList().rightPop("queue:reset"), factory::destroy);
    }
    var config = DefaultJedisClientConfig.builder().serverDefaultProtocol().build();
    var client = library.equals("unnamed") ? new Jedis(host, port) : new Jedis(host, port, config);
    return new Client(client::ping, () -> client.rpop("queue:reset"), client::close);
  }

  public static void main(String[] args) {
    for (int i = 0; i < Integer.parseInt(args[3]); i++) {
      Client client = connect(args[0], args[1], Integer.parseInt(args[2]));
      // After some exchanges, a host delays its acknowledgements.
      for (int exchanges = i % 2 * 20; exchanges > 0; exchanges--) {
        client.ping.run();
      }
      String element = client.pop.get();
      client.close.run();
      System.out.println("= " + element.length());
    }
  }
}
