package devcmd

import (
	"os"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
)

func enterProject(t *testing.T, files map[string]string) {
	project := fstest.MapFS{}
	for name, text := range files {
		project[name] = &fstest.MapFile{Data: []byte(text)}
	}
	t.Chdir(t.TempDir())
	if err := os.CopyFS(".", project); err != nil {
		t.Fatal(err)
	}
}

func TestDevReadsTheProject(t *testing.T) {
	const (
		triggers = `{"functions": {"api/a.js": {"experimentalTriggers": [{"type": "queue/v2beta", "topic": "a"}]}}}`
		old, own = "WEBHOOK_SECRET", "TERCET_WEBHOOK_SECRET"
	)
	for _, test := range []struct {
		files            map[string]string
		triggers         string
		warns, oldSecret bool
	}{
		{map[string]string{vercelFile: triggers}, vercelFile, false, true},
		{map[string]string{triggersFile: triggers, "src/lib/tercet.ts": own}, triggersFile, false, false},
		{map[string]string{triggersFile: triggers, vercelFile: "{}", manifestFile: own}, triggersFile, false, false},
		{map[string]string{triggersFile: triggers, vercelFile: triggers, "lib/tercet.js": old, manifestFile: own}, vercelFile, true, true},
	} {
		enterProject(t, test.files)
		var notes clitest.Buffer
		file, names := newApp(nil, &notes, &notes, nil).findTriggers(), secretVariables(".")
		if file != test.triggers || (notes.String() != "") != test.warns || slices.Contains(names, old) != test.oldSecret || !slices.Contains(names, own) {
			t.Errorf("%v: %s, %v, %q", test.files, file, names, notes.String())
		}
	}
}

func TestDevChecksTheManifest(t *testing.T) {
	enterProject(t, map[string]string{manifestFile: "source: shop\ngroups: [{topic: orders}]\n"})
	if code, _, stderr := invoke("", "dev", "--", "sh"); code != cli.ExitUsage || !strings.Contains(stderr, "tercet.yaml:2") {
		t.Errorf("exit %d, %s", code, stderr)
	}
}

func TestDevNeedsAppInAPushProject(t *testing.T) {
	const (
		triggers = `{"functions": {"api/a.js": {"experimentalTriggers": [{"type": "queue/v2beta", "topic": "a"}]}}}`
		groups   = "groups: [{topic: orders, name: billing}]\n"
	)
	for _, test := range []struct {
		files      map[string]string
		vercelJSON string
		refused    bool
	}{
		{files: map[string]string{manifestFile: "vercel: [{app: {env: UNSET}}]"}, refused: true},
		{files: map[string]string{manifestFile: "subscriptions: [{topic: a}]\ngroups: []"}, refused: true},
		{files: map[string]string{vercelFile: triggers}, refused: true},
		{files: map[string]string{triggersFile: triggers, manifestFile: "topics: [{name: a}]"}, refused: true},
		{files: map[string]string{"other.json": triggers}, vercelJSON: "other.json", refused: true},
		{files: map[string]string{triggersFile: triggers, manifestFile: groups + "vercel: [{app: {env: UNSET}}]"}},
		{files: map[string]string{vercelFile: "{}"}},
	} {
		enterProject(t, test.files)
		o := devOptions{command: []string{"sh"}, vercelJSON: test.vercelJSON}
		err := o.checkWorker(func(string) (string, bool) { return "", false })
		if (err != nil) != test.refused || err != nil && !strings.Contains(err.Error(), "a command needs --app") {
			t.Errorf("%v: %v", test.files, err)
		}
	}
}
