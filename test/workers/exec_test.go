package workers

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/test/harness"
)

// The handler is a child of the shell, which a cancellation must reach too.
const execWorker = `case $CONTRACT_START in beginning) start=--earliest;; end) start=--latest;; esac
exec "$CONTRACT_TERCET" receive "$CONTRACT_TOPIC" --group "$CONTRACT_GROUP" --worker $start \
	--parallel "$CONTRACT_CONCURRENCY" --lease "$CONTRACT_LEASE_SECONDS"s --shutdown-timeout "$CONTRACT_SHUTDOWN_SECONDS"s \
	--reject-status 65 --snooze-status 75 --snooze-delay 1s --exec '"$CONTRACT_TEST" exec-handler; exit $?'`

// `tercet send` takes a topic's full name, also in a preview.
const execSender = `while read -r line; do
	if out=$("$CONTRACT_TERCET" send "$CONTRACT_PREFIX$CONTRACT_TOPIC" "$line" --server "$TERCET_URL" 2>&1 </dev/null)
	then echo ok
	else echo error $out
	fi
done`

func init() {
	implementations["exec"] = func(t testing.TB) program {
		return program{
			noBuffer: true,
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

func TestExecWorker(t *testing.T) {
	t.Parallel()
	c := startCluster(t, harness.Options{Nodes: 1})
	start := func(t *testing.T, flags ...string) (*rig, *harness.Process) {
		r := newRig(t, c, program{dir: t.TempDir()})
		r.worker = append([]string{harness.Binary(t), "receive", r.topic, "--group", group, "--worker"}, flags...)
		r.setGroup(api.Settings{"maxDeliveries": 1, "park": true})
		return r, r.startWorker(settings{})
	}
	t.Run("time-limit", func(t *testing.T) {
		r, _ := start(t, "--exec-timeout", "50ms", "--exec", "sleep 600")
		if got := r.awaitState(r.publish(0), "parked").LastError; !strings.Contains(got, "time limit of 50ms") {
			t.Error(got)
		}
	})
	t.Run("signal-to-every-process", func(t *testing.T) {
		r, worker := start(t, "--exec", `[ -e began ] || { touch began; echo "$TERCET_MESSAGE_HEADERS $$ runs"; sleep 600; }`)
		id := r.publishMessage(api.Message{Header: http.Header{"X-City": {"Łódź"}}})
		var command int
		harness.Until(t, patience, "the command", func() error {
			_, rest, _ := strings.Cut(worker.Log(), `{"x-city":"Łódź"} `)
			_, err := fmt.Sscanf(rest, "%d runs", &command)
			return err
		})
		r.must(worker.Signal(syscall.SIGTERM))
		r.must(syscall.Kill(-command, syscall.SIGTERM))
		r.awaitCleanExit(worker)
		r.awaitState(id, "acknowledged")
	})
}
