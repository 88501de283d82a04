package timing

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

// A timedCase is a line of a file in testdata.
type timedCase struct {
	name     string
	commands []string
	// waits marks commands whose replies a client waits for. Many clients send them, in place of one pipeline.
	waits bool
}

// readCases also returns the names that are not timed.
func readCases(tb testing.TB, file string) (cases []timedCase, untimed []string) {
	text, err := os.ReadFile("testdata/" + file)
	if err != nil {
		tb.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		line, waits := strings.CutPrefix(strings.TrimSpace(line), "* ")
		label, commands, labelled := strings.Cut(line, ": ")
		switch {
		case label == "" || label[0] == '#':
		case label[0] == '-':
			untimed = append(untimed, strings.Fields(label[1:])...)
		case labelled:
			cases = append(cases, timedCase{label, strings.Split(commands, "; "), waits})
		default:
			cases = append(cases, timedCase{strings.TrimSuffix(strings.Fields(label)[0], ";"), strings.Split(label, "; "), waits})
		}
	}
	return cases, untimed
}

func namesIn(t *testing.T, file string) []string {
	cases, named := readCases(t, file)
	for _, c := range cases {
		named = append(named, c.name)
	}
	return named
}

func TestEveryOperationHasACase(t *testing.T) {
	named := namesIn(t, "operations.txt")
	document := harness.Start(t, harness.Options{Nodes: 1}).Leader().NewClient().Do(t.Context(), "GET", "/v1/openapi.json", nil, nil)
	ids := regexp.MustCompile(`"operationId": ?"(\w+)"`).FindAllSubmatch(document.Body, -1)
	if len(ids) == 0 {
		t.Fatalf("no operations: %v", document)
	}
	for _, id := range ids {
		if !slices.Contains(named, string(id[1])) {
			t.Errorf("testdata/operations.txt lacks %s", id[1])
		}
	}
}

func TestEveryCommandHasACase(t *testing.T) {
	named := namesIn(t, "commands.txt")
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
