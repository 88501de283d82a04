package e2e

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// The readers use other nodes than doctor, whose token shows no messages.
func TestDoctorFindsUnreadMessages(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	c := harness.Start(t, harness.Options{})
	cl := client(t, c.Nodes[0])
	run := func(token string, args ...string) string {
		t.Helper()
		env := []string{"TERCET_TOKEN=" + token, "TERCET_SERVER=" + c.Nodes[0].URL()}
		p := harness.StartProcess(t, t.TempDir()+"/out", "", env, append([]string{harness.Binary(t)}, args...)...)
		if _, err := p.WaitExit(time.Minute); err != nil {
			t.Fatal(err)
		}
		return p.Log()
	}

	run("", "topic", "create", "app:events/1", "--retention", "1h", "--retention-max", "1h")
	for _, topic := range []string{"oders", "feed", "audit"} {
		publish(t, cl, topic, []byte("x"))
	}
	valkey := resptest.Dial(t, c.Nodes[2].Valkey)
	for _, command := range []string{"XREAD BLOCK 1 STREAMS other feed $ $", "XRANGE audit - +", "XADD forever * a b", "XADD app:events/1 * a b"} {
		if reply, err := valkey.Do(strings.Fields(command)...); err != nil || reply.Kind == '-' {
			t.Fatal(command, reply, err)
		}
	}

	// Each topic has the deployment of its messages, followed by those of its pollers.
	for topic, deployments := range map[string][]string{
		"earlier": {"dpl_1", "dpl_2"}, "unpinned": {"", "dpl_2"}, "slow": {"dpl_1", "dpl_2", "dpl_1"}, "mixed": {"dpl_1", "dpl_2", ""},
	} {
		pin := func(deployment string) map[string]string {
			header := map[string]string{"Accept": wire.MediaNDJSON, wire.HeaderVisibility: "1800"}
			if deployment != "" {
				header[wire.HeaderDeployment] = deployment
			}
			return header
		}
		publishWith(t, cl, topic, []byte("x"), pin(deployments[0]))
		publishWith(t, cl, topic, []byte("x"), pin(deployments[0]))
		for i := 1; i < len(deployments); i++ {
			if a := client(t, c.Nodes[i]).Do(t.Context(), "POST", "/api/v3/topic/"+topic+"/consumer/g", pin(deployments[i]), nil); a.Outcome != harness.OK {
				t.Fatal(a)
			}
		}
	}

	token := ""
	for _, scope := range []string{"admin", "monitor"} {
		out := run(token, "token", "create", scope, "--scope", scope, "--allow-open-valkey", "-o", "json")
		_, token, _ = strings.Cut(out, `"secret":"`)
		token, _, _ = strings.Cut(token, `"`)
	}
	report := run(token, "doctor", "--stuck-after", "0s")
	for _, pattern := range []string{
		`nobody reads topic "oders": .* expires in 23 hours`, `nobody reads topic "app:events/1": `,
		`"earlier" .*nobody asks for the messages of deployment dpl_1: `, `"unpinned" .*nobody asks for the messages without a deployment: `,
		`"slow" is behind`, `"mixed" is behind`,
	} {
		if !regexp.MustCompile(pattern).MatchString(report) {
			t.Errorf("no finding matches %s", pattern)
		}
	}
	if t.Failed() || strings.Count(report, "nobody reads") != 2 {
		t.Error(report)
	}
	if report := run(token, "doctor"); strings.Contains(report, "nobody") {
		t.Errorf("new messages are reported:\n%s", report)
	}
}

func TestAbandonedLongPollIsNoError(t *testing.T) {
	t.Parallel()
	for _, n := range harness.Shared(t).Nodes {
		await := func(pattern string) {
			t.Helper()
			harness.Until(t, 5*time.Second, pattern, func() error {
				if metrics, err := n.Metrics(); err != nil || !regexp.MustCompile(pattern).MatchString(metrics) {
					return fmt.Errorf("%q, %w", regexp.MustCompile(`_count.op="receive_wait".*`).FindAllString(metrics, -1), errNotYet)
				}
				return nil
			})
		}
		ctx, leave := context.WithCancel(t.Context())
		var polling sync.WaitGroup
		cl := client(t, n)
		polling.Go(func() {
			cl.Receive(ctx, harness.Receive{Topic: "idle", Group: "g", Max: 1, Visibility: lease, Wait: time.Minute})
		})
		await(`tercet_http_waiting_receives [1-9]`)
		leave()
		polling.Wait()
		await(`_count.op="receive_wait",outcome="gone". [1-9]`)
	}
}
