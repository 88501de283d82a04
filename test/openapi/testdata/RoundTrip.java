import java.nio.charset.StandardCharsets;
import java.util.Base64;
import java.util.Map;
import org.openapitools.client.ApiClient;
import org.openapitools.client.api.ClusterApi;
import org.openapitools.client.api.GroupsApi;
import org.openapitools.client.api.QueueApi;

/** Sends, receives and acknowledges a message at the URL of its argument. */
public class RoundTrip {
    public static void main(String[] args) throws Exception {
        var client = new ApiClient().setBasePath(args[0]);
        var queue = new QueueApi(client);
        var sent = queue.send("orders").tercetKey("k").body(Map.of("city", "\u0141\u00f3d\u017a")).execute();
        var message = queue.receive("application/json", "orders", "java").execute().getMessages().get(0);
        queue.acknowledge("orders", "java", message.getReceiptHandle()).execute();

        System.out.println("same ID: " + sent.toJson().contains(message.getMessageId()));
        System.out.println("body: " + new String(Base64.getDecoder().decode(message.getBody()), StandardCharsets.UTF_8));
        System.out.println("next: " + queue.receive("application/json", "orders", "java").execute());
        System.out.println("acknowledged: " + new GroupsApi(client).showGroup("orders", "java").execute().getAcknowledged());
        System.out.println("nodes: " + new ClusterApi(client).showCluster().execute().getNodes().size());
    }
}
