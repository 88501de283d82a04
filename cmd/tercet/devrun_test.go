package main

import (
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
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
	newApp(nil, &out, &stderr, nil).runApp(t.Context(), o, o.appVariables("http://127.0.0.1:7301", "whsec_a="))
	notes := stderr.String()
	if out.String() != "4000 d\n" || !strings.Contains(notes, "exit status 3") || !strings.Contains(notes, "WEBHOOK_SECRET='whsec_a='") {
		t.Errorf("%s%s", out.String(), notes)
	}
}
