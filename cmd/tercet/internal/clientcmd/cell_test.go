package clientcmd

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/server/celltest"
)

func TestCellCommands(t *testing.T) {
	clusters := celltest.Clusters(t, 2)
	first, second := clusters[0].Server(), clusters[1].Server()
	run := func(stdin, server, line string, code int, says string) string {
		t.Helper()
		got, out, stderr := invoke(stdin, append(strings.Fields(line), "--server", server)...)
		if got != code || !strings.Contains(out+stderr, says) {
			t.Fatalf("%s: exit %d, want %d with %q\n%s%s", line, got, code, says, out, stderr)
		}
		return out
	}
	run("", first, "topic create orders", 0, "")
	if out := run("", first, "topic show orders -o json", 0, ""); strings.Contains(out, "route") {
		t.Errorf("a single cluster shows a route: %s", out)
	}
	run(run("", first, "cell token", 0, ""), second, "cell join - -o json", 0, `{"id":1,`)
	run("", second, fmt.Sprintf("cell add %s -o json", second), 0, `{"id":1,`)
	celltest.AwaitUp(t, clusters, 2)
	run("", second, "cell balancer --enabled=false --log-rate 1MiB --window 2m -o json", 0, `"logBytesPerSecond":1048576,"windowSeconds":120`)
	run("", first, "cell balancer -o json", 0, `"enabled":false`)
	run("", first, "topic show orders -o json", 0, `"open":[0]`)
	run("", first, "topic move orders x", cli.ExitUsage, "")
	run("", first, "topic spread orders -o json", 0, `"open":[0,1]`)
	run("", first, "topic pin orders -o json", 0, `"pinned":true`)
	run("", first, "topic unpin orders -o json", 0, `"pinned":false`)
	run("", second, "cluster finalize -o json", 0, `{"cell":0,`)
	run("", first, "cell remove 1", cli.ExitPrecondition, "orders")
	run("", first, "cell drain 1 --wait -o json", 0, `"openTopics":0,"drainingTopics":0`)
	run("", first, "cell resume 1 -o json", 0, `"state":"active"`)

	clusters[1].Stop()
	run("", first, "cluster finalize --timeout 0s", cli.ExitUnavailable, "cell 1")
	run("", first, "cell remove 1", 0, "")
	run("", first, "cell drain 1", cli.ExitNotFound, "")
}

func TestTailFollowsEveryCell(t *testing.T) {
	c := terminal{t, celltest.Start(t, 2)[0].Server()}
	var out, stderr clitest.Buffer
	signals, ended := make(chan os.Signal, 1), make(chan int)
	go func() { ended <- newApp(nil, &out, &stderr, signals).run([]string{"tail", "news", "--server", c.url}) }()
	want := ""
	for i, cell := range []string{"0", "1", "0", "1"} {
		if i > 0 {
			c.must("topic", "move", "news", cell)
		}
		c.must("send", "news", fmt.Sprint(i))
		want += fmt.Sprintln(i)
		clitest.Await(t, want, func() bool { return len(out.String()) >= len(want) })
	}
	signals <- os.Interrupt
	if code := <-ended; code != 0 || out.String() != want {
		t.Errorf("exit %d, printed %q, want %q: %s", code, out.String(), want, stderr.String())
	}
	c.must("topic", "purge", "news", "--confirm", "news")
	if list := strings.Fields(c.must("topic", "list")); list[slices.Index(list, "news")+1] != "0" {
		t.Errorf("a purged topic lists messages: %v", list)
	}
}
