package shell

import (
	"os/exec"
	"strings"
	"testing"
	"unicode"
)

func FuzzWord(f *testing.F) {
	for _, s := range []string{"", "orders", "My Projects/tercet", "it's", "$(echo x)", "`echo x`", "a;b", "~", "*", "{a,b}", "a=b", "#", "!!",
		`a\`, "tab\t1", "line\n'", "\x1b[2J", "\xff", "größe", "\u202e"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		s = strings.ReplaceAll(s, "\x00", "") // no argument can have one
		word := Word(s)
		cmd := exec.Command("bash", "-c", "printf '<%s>' "+word)
		cmd.Dir = t.TempDir()
		if got, err := cmd.Output(); err != nil || string(got) != "<"+s+">" || strings.ContainsFunc(word, unicode.IsControl) {
			t.Errorf("%q is written %q and read as %q, %v", s, word, got, err)
		}
	})
}

func TestCommand(t *testing.T) {
	for want, values := range map[string][]string{
		"tercet ack orders ID --group billing --all": {"orders", "billing"},
		"tercet ack 'a b' ID --group -g --all":       {"a b", "-g"},
		"tercet ack --group '%s' --all -- --help ID": {"--help", "%s"},
	} {
		if got := Command("tercet ack %s ID --group %s --all", values...); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
