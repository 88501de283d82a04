package dropin

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/kv/keyevent"
)

// Arguments are separated by | here.
var accepted = map[string]Options{
	"--appendonly|yes|--save|60|1|--save||--requirepass|a b": {Password: "a b", ignored: []string{"appendonly", "save"}},
	`--requirepass "a b"|--save 1 1 `:                        {Password: "a b", ignored: []string{"save"}},
	`--requirepass|"quoted"`:                                 {Password: `"quoted"`},
	"--requirepass|--PORT|6380":                              {Port: "6380"},
	"--requirepass|old|--requirepass|":                       {},
	"--bind|*|-::*|--dir|/v|--loglevel|warning":              {Host: "0.0.0.0", Dir: "/v", LogLevel: "warn"},
	"--notify-keyspace-events|Ex":                            {KeyEvents: new(keyevent.Keyevent | keyevent.Expired)},
	"--notify-keyspace-events|":                              {KeyEvents: new(keyevent.Flags)},
}

func TestParse(t *testing.T) {
	for line, want := range accepted {
		if got, err := Parse(strings.Split(line, "|")); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, %v", line, got, err)
		}
	}
	for line, want := range map[string]string{
		"/etc/valkey.conf|--port|1":           `configuration file "/etc/valkey.conf"`,
		"--replicaof|a|1|--masterauth|secret": "--replicaof: this option of valkey-server is not supported\n--masterauth:",
		"--requirepass=secret":                "--requirepass: write a space",
		"--requirepass|secret|more":           "--requirepass: want one value",
		`--requirepass "secret`:               "--requirepass: ",
		"--port|0":                            "--port: want",
		"--databases|32":                      "--databases: want",
		"--bind|10.0.0.1|10.0.0.2":            "--bind: want",
		"--notify-keyspace-events|Em":         "--notify-keyspace-events: the event class 'm'",
	} {
		_, err := Parse(strings.Split(line, "|"))
		if text := fmt.Sprint(err); !strings.Contains(text, want) || strings.Contains(text, "secret") {
			t.Errorf("%s: %s", line, text)
		}
	}
}

func FuzzParse(f *testing.F) {
	for line := range accepted {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line string) {
		o, err := Parse(strings.Split(line+"|--requirepass|last", "|"))
		if err == nil && (o.Password != "last" || strings.Count(o.Notice(), "--") != len(o.ignored)) {
			t.Errorf("%+v, %s", o, o.Notice())
		}
	})
}

func TestCheckVolume(t *testing.T) {
	for name, refused := range map[string]bool{"dump.rdb": true, "appendonlydir": true, "appendonly.aof": true, "lost+found": false} {
		volume := t.TempDir()
		os.WriteFile(filepath.Join(volume, name), nil, 0o600)
		if err := CheckVolume(volume); strings.Contains(fmt.Sprint(err), "tercet valkey copy") != refused {
			t.Errorf("%s: %v", name, err)
		}
	}
}
