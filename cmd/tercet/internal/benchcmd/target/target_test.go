package target

import (
	"errors"
	"strings"
	"testing"
	"unicode"
)

func TestRedactArguments(t *testing.T) {
	for line, want := range map[string]string{
		"publish --token SECRET --size 1":                      "publish --token *** --size 1",
		"--token=SECRET --token-file t --password-file p":      "--token=*** --token-file t --password-file p",
		"--beside rediss://me:SE@CR/ET@a:1,b:2":                "--beside rediss://***@a:1,b:2",
		"--server=redis://:SECRET@a --beside=:SECRET@b":        "--server=redis://***@a --beside=***@b",
		"--beside me:SECRET@a:1":                               "--beside ***@a:1",
		"--server-arg --requirepass --server-arg SECRET -o a":  "--server-arg --requirepass --server-arg *** -o a",
		"--server-arg=--peer-token=SECRET --server https://a/": "--server-arg=--peer-token=*** --server https://a/",
	} {
		if got := strings.Join(RedactArguments(strings.Fields(line)), " "); got != want {
			t.Errorf("%s: %s", line, got)
		}
	}
}

func TestRoom(t *testing.T) {
	for text, fits := range map[string]bool{
		"used_memory:800\nmaxmemory:1000":                           true,
		"used_memory:801\nmaxmemory:1000\ntotal_system_memory:9999": false,
		"used_memory:801\nmaxmemory:0\ntotal_system_memory:1000":    false,
		"used_memory:801": true,
		"used_memory:801\ntotal_system_memory:1000\ntercet_version:1": true,
	} {
		if err := parseInfo(text).checkRoom(100); errors.Is(err, errNoRoom) == fits {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func FuzzParseInfo(f *testing.F) {
	f.Add("# Server\r\nvalkey_version:9\x1b[2J\r\nrole:master\r\n")
	f.Fuzz(func(t *testing.T, text string) {
		if name := parseInfo(text).product(); strings.ContainsFunc(name, unicode.IsControl) {
			t.Errorf("%q", name)
		}
	})
}
