package main

import (
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
)

func TestWorkerFlags(t *testing.T) {
	for flags, want := range map[string]string{
		"--worker --group g":                    "needs --exec",
		"--worker --exec cat":                   "needs --group",
		"--worker --exec cat --group g --max 5": "remove --max",
		"--worker --exec cat --group g --ack":   "exclude each other",
		"--exec cat --shutdown-timeout 5s":      "needs --worker",
	} {
		if code, _, stderr := invoke("", strings.Fields("receive orders "+flags)...); code != cli.ExitUsage || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit %d, %s", flags, code, stderr)
		}
	}
}

func TestWorkerNamesAnInvalidURL(t *testing.T) {
	for _, url := range []string{"", "ftp://127.0.0.1:1"} {
		var out clitest.Buffer
		a := newApp(nil, &out, &out, nil)
		a.Getenv = func(name string) (string, bool) {
			value, set := map[string]string{"TERCET_URL": url}[name]
			return value, set
		}
		if code := a.run(strings.Fields("receive orders --group g --worker --exec cat")); code != cli.ExitUsage || !strings.Contains(out.String(), "TERCET_URL: ") {
			t.Errorf("%q: exit %d, %s", url, code, out.String())
		}
	}
}
