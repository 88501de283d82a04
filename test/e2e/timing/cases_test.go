package timing

import (
	"os"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

// A commandCase is a line of testdata/commands.txt.
type commandCase struct {
	name     string
	commands []string
}

// readCases also returns the names of the commands that are not timed.
func readCases(tb testing.TB) (cases []commandCase, untimed []string) {
	text, err := os.ReadFile("testdata/commands.txt")
	if err != nil {
		tb.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		label, commands, labelled := strings.Cut(strings.TrimSpace(line), ": ")
		switch {
		case label == "" || label[0] == '#':
		case label[0] == '-':
			untimed = append(untimed, strings.Fields(label[1:])...)
		case labelled:
			cases = append(cases, commandCase{label, strings.Split(commands, "; ")})
		default:
			cases = append(cases, commandCase{strings.TrimSuffix(strings.Fields(label)[0], ";"), strings.Split(label, "; ")})
		}
	}
	return cases, untimed
}

func TestEveryCommandHasACase(t *testing.T) {
	cases, named := readCases(t)
	for _, c := range cases {
		named = append(named, c.name)
	}
	reply, err := resptest.Dial(t, harness.Start(t, harness.Options{Nodes: 1}).Leader().Valkey).Do("COMMAND", "LIST")
	if err != nil || len(reply.Items) == 0 {
		t.Fatal(reply, err)
	}
	for _, item := range reply.Items {
		if name := strings.ToUpper(item.Text); !strings.Contains(name, "|") && !slices.Contains(named, name) {
			t.Errorf("testdata/commands.txt lacks %s", name)
		}
	}
}
