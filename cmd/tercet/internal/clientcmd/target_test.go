package clientcmd

import (
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/backupcmd"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
)

func TestCommandsInTextsGetTheTarget(t *testing.T) {
	a := cli.New(nil, nil, nil, nil)
	a.Root(Commands(a)...)
	a.SetTarget([]string{"https://ada:secret@copy:7300/?key=secret"}, "--ca", "my ca.pem")
	// § stands for the server, and ¶ for the credentials.
	for _, text := range []string{
		"see `tercet parked list a b§¶`, then run `tercet parked redrive --all§¶ -- --help b`",
		"if its data is lost run: tercet cluster replace NODE§¶; or wait",
		"it is paused (tercet topic resume 'a tercet jobs'§¶)",
		"hint: tercet cell list§¶ shows the cells",
		"it keeps its position; tercet group seek§¶ moves it",
		"leased\n  tercet ack orders --group g receipt§¶",
		"run `tercet cluster scrub --server http://cell4¶`",
		"run: tercet cell join FILE --server NEW-CLUSTER",
		"run: tercet context use NAME, or `valkey-cli SET 'a tercet jobs'` on tercet 0.8.0",
	} {
		want := strings.NewReplacer("§", " --server https://copy:7300", "¶", " --ca 'my ca.pem'").Replace(text)
		if got := a.Targeted(strings.NewReplacer("§", "", "¶", "").Replace(text)); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestOutputNamesItsCluster(t *testing.T) {
	url, home := wholeNode(t).url, t.TempDir()
	manifest := clitest.File(t, "topics: [{name: orders}]")
	for _, c := range []struct{ variable, value, line, want string }{
		{"", "", "context set copy --server " + url, ""},
		{"", "", "doctor --server " + url, "create DEST --encrypt-to KEY --server " + url + "`"},
		{"TERCET_SERVER", url, "doctor -o json", "create DEST --encrypt-to KEY --server " + url + "`"},
		{"TERCET_CONTEXT", "copy", "doctor", "create DEST --encrypt-to KEY --context copy`"},
		{"", "", "schedule show none --context copy", "tercet schedule list --context copy shows"},
		{"", "", "context use copy", ""},
		{"TERCET_URL", "https://q1:7300", "apply -f " + manifest, "nothing was changed, because TERCET_URL (https://q1:7300)"},
		{"TERCET_URL", "https://q1:7300", "apply --context copy -f " + manifest, "1 created"},
		{"TERCET_URL", "https://q1:7300," + url + "/", "apply -f " + manifest, "cluster: " + url + " (context copy)\n"},
	} {
		var out clitest.Buffer
		a := cli.New(nil, &out, &out, nil)
		a.Getenv = func(name string) (string, bool) {
			value, ok := map[string]string{"HOME": home, "TERCET_TOKEN": "tct_secret", c.variable: c.value}[name]
			return value, ok
		}
		a.Run(a.Root(append(Commands(a), backupcmd.Command(a))...), strings.Fields(c.line))
		if !strings.Contains(out.String(), c.want) || strings.Contains(out.String(), "tct_secret") {
			t.Errorf("%s: want %q and no token in:\n%s", c.line, c.want, &out)
		}
	}
}
