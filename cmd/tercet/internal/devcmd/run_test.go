package devcmd

import (
	"context"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/server/api"
)

func TestDevChecksItsCommand(t *testing.T) {
	for line, want := range map[string]string{
		"dev sh":                 "unknown command",
		"dev -- no-such-program": "no-such-program",
		"dev --app http://localhost:3000 -- no-such-program": "no-such-program",
	} {
		if code, _, stderr := invoke("", strings.Fields(line)...); code != cli.ExitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit %d, %s", line, code, stderr)
		}
	}
}

func TestDevSaysHowToRestartItsCommand(t *testing.T) {
	var out, stderr clitest.Buffer
	o := devOptions{app: "http://localhost:4000", deployment: "d", command: []string{"sh", "-c", "echo $PORT $DEPLOYMENT_ID; exit 3"}}
	newApp(nil, &out, &stderr, nil).runApp(t.Context(), o, o.appVariables([]string{"http://127.0.0.1:7301"}, "whsec_a="))
	notes := stderr.String()
	if out.String() != "4000 d\n" || !strings.Contains(notes, "exit status 3") || !strings.Contains(notes, "WEBHOOK_SECRET='whsec_a='") {
		t.Errorf("%s%s", out.String(), notes)
	}
}

// The push helper accepts only one URL.
func TestDevGivesAWorkerOneURL(t *testing.T) {
	enterProject(t, nil)
	cl, err := api.New(api.Options{Servers: []string{"http://127.0.0.1:1", "http://127.0.0.1:2"}})
	if err != nil {
		t.Fatal(err)
	}
	var out, stderr clitest.Buffer
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		newApp(nil, &out, &stderr, nil).followManifest(ctx, cl, devOptions{command: []string{"sh", "-c", "echo $TERCET_URL $TERCET_SERVER $TERCET_NODES"}})
	}()
	clitest.Await(t, "the worker", func() bool { return out.String() != "" })
	cancel()
	<-done
	if got := out.String(); got != "http://127.0.0.1:1 http://127.0.0.1:1,http://127.0.0.1:2 http://127.0.0.1:1,http://127.0.0.1:2\n" {
		t.Error(got)
	}
}
