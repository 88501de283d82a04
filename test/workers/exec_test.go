package workers

import (
	"context"
	"os"
	"testing"

	"tercet.dev/tercet/test/harness"
)

// The handler is a child of the shell, which a cancellation must reach too.
const execWorker = `exec "$CONTRACT_TERCET" receive "$CONTRACT_TOPIC" --group "$CONTRACT_GROUP" --worker \
	--parallel "$CONTRACT_CONCURRENCY" --lease "$CONTRACT_LEASE_SECONDS"s --shutdown-timeout "$CONTRACT_SHUTDOWN_SECONDS"s \
	--exec '"$CONTRACT_TEST" exec-handler; exit $?'`

// `tercet send` takes a topic's full name, also in a preview.
const execSender = `while read -r line; do
	if out=$("$CONTRACT_TERCET" send "$CONTRACT_PREFIX$CONTRACT_TOPIC" "$line" --server "$TERCET_URL" 2>&1 </dev/null)
	then echo ok
	else echo "error $out"
	fi
done`

func init() {
	implementations["exec"] = func(t *testing.T) program {
		return program{
			env: []string{
				"CONTRACT_TERCET=" + harness.Binary(t), "CONTRACT_TEST=" + testBinary(t),
				"TERCET_SERVER=" + harness.FreeAddr(t), // TERCET_URL overrides it
			},
			worker: []string{"sh", "-c", execWorker}, sender: []string{"sh", "-c", execSender},
			cancels: true,
		}
	}
}

func execHandler() error {
	return callHandler(context.Background(), os.Getenv("TERCET_MESSAGE_ID"), os.Getenv("TERCET_DELIVERY_COUNT"), os.Stdin)
}
