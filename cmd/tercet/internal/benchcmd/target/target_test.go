package target

import (
	"errors"
	"slices"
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

func TestUnknownLimitIsNotZero(t *testing.T) {
	for text, hidden := range map[string]bool{
		"used_memory:1\nmaxmemory:0":              false,
		"used_memory:1\ntotal_system_memory:9999": true,
		"maxmemory:1000":                          true,
		"tercet_version:1":                        false,
	} {
		if parseInfo(text).hidesRoom() != hidden {
			t.Errorf("%q: want %t", text, hidden)
		}
	}
}

func TestReplicasThatWaitCanCount(t *testing.T) {
	i := parseInfo("connected_slaves:3\nslave0:ip=::1,port=1,state=online\nslave1:ip=b,port=2,state=wait_bgsave")
	if got := i.replicas(); !slices.Equal(got, []string{"[::1]:1", ""}) {
		t.Errorf("%q", got)
	}
}

func TestOnlyPrimary(t *testing.T) {
	for reply, want := range map[string]string{
		"name a ip h port 1 flags master":       "a",
		"name a ip h port 1 name b ip h port 1": "a",
		"name b ip h port 1 name a ip h port 2": "choose one with --flag: a, b",
		"":                                      "monitors no primary",
	} {
		got, err := onlyPrimary(strings.Fields(reply), "--flag")
		if err != nil {
			got = err.Error()
		}
		if !strings.HasSuffix(got, want) {
			t.Errorf("%q: %s", reply, got)
		}
	}
}

func FuzzParseInfo(f *testing.F) {
	f.Add("# Server\r\nvalkey_version:9\x1b[2J\r\nrole:master\r\n")
	f.Add("connected_slaves:1\nslave0:ip=a,port=1")
	f.Add("name a ip h port 1")
	f.Fuzz(func(t *testing.T, text string) {
		name := parseInfo(text).product() + strings.Join(parseInfo(text).replicas(), "")
		if primary, err := onlyPrimary(strings.Split(text, " "), ""); err == nil {
			name += primary
		}
		if strings.ContainsFunc(name, unicode.IsControl) {
			t.Errorf("%q", name)
		}
	})
}

func TestWarningOfAHiddenEvictionCounter(t *testing.T) {
	for text, want := range map[string]int{"used_memory:1": 1, "evicted_keys:0": 0, "tercet_version:1": 0} {
		if got := EvictionWarnings(nil, &Valkey{serving: []string{"a:1"}, info: parseInfo(text)}); len(got) != want {
			t.Errorf("%q: %q", text, got)
		}
	}
}
