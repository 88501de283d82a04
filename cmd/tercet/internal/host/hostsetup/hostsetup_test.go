package hostsetup

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"tercet.dev/tercet/cmd/tercet/internal/host/bundle"
)

var n1 = &bundle.Bundle{Directory: "id", Node: bundle.Node{ID: "n1", Host: "q1", Generation: 1}}

func read(path string) string {
	text, _ := os.ReadFile(path)
	return string(text)
}

func TestNoEditedFileIsOverwritten(t *testing.T) {
	h, _ := InDirectory(t.TempDir(), t.Logf)
	cert := h.path("tls.crt")
	for i, step := range []struct{ file, edit, install, wantConfig, wantCert string }{
		{h.Config, "mine", "1", "mine", ""},
		{h.Config, read("../../../../../deploy/package/tercet.yaml"), "1", "1", "1"},
		{cert, "1", "2", "2", "2"},
		{cert, "1", "3", "3", "3"}, // the last run was interrupted before this file
		{cert, "mine", "4", "3", "mine"},
		{cert, "3", "4", "4", "4"},
		{h.Config, "mine", "5", "mine", "5"},
	} {
		os.WriteFile(step.file, []byte(step.edit), 0o600)
		r, _ := h.readRecord()
		_, err := h.writeFiles([]file{{path: h.Config, content: step.install, settings: true}, {path: cert, content: step.install}}, r, n1)
		if read(h.Config) != step.wantConfig || read(cert) != step.wantCert || (err == nil) != (step.wantCert == step.install) {
			t.Fatalf("step %d: %q, %q, %v", i, read(h.Config), read(cert), err)
		}
	}
}

func TestOnlyOwnDataIsAccepted(t *testing.T) {
	for _, c := range []struct {
		marker, file string
		accepted     bool
	}{
		{"", "lost+found/x", true}, {"id n1 1\n", "node.json", true}, {"id n1 0\n", "tls/pending.pem", true},
		{"", "node.json", false}, {"", "tls/node.pem", false},
		{"id n1 0\n", "wal/1", false}, {"id n2 1\n", "node.json", false}, {"other n1 1\n", "node.json", false},
	} {
		h, _ := InDirectory(t.TempDir(), t.Logf)
		h.write(file{path: filepath.Join(h.data, c.file)})
		if c.marker != "" {
			h.write(file{path: filepath.Join(h.data, markerName), content: c.marker})
		}
		if err := h.checkData(n1); (err == nil) != c.accepted {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func FuzzEnvironment(f *testing.F) {
	f.Add("a b $HOME `x` \\\" ' #\nC=d")
	f.Fuzz(func(t *testing.T, value string) {
		env := []string{"A=" + value, "B=--rate 1MiB"}
		got := parseEnvironment(formatEnvironment(env[:1]) + "# X=y\nB=--rate 1MiB\r\n")
		if utf8.ValidString(value) && !strings.Contains(value, "\x00") && !slices.Equal(got, env) {
			t.Errorf("got %q, want %q", got, env)
		}
	})
}
