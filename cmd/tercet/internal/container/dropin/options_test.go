package dropin

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/kv/keyevent"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// Arguments are separated by | here.
var accepted = map[string]Options{
	"--appendonly|yes|--save|60|1|--save||--requirepass|a b": {Password: "a b"},
	`--requirepass "a b"|--save 1 1 `:                        {Password: "a b"},
	`--requirepass|"quoted"`:                                 {Password: `"quoted"`},
	"--requirepass|#hash":                                    {Password: "#hash"},
	"--requirepass|${LITERAL}":                               {Password: "${LITERAL}"},
	"--requirepass|--PORT|6380":                              {Port: "6380"},
	"--requirepass|old|--requirepass|":                       {},
	"--bind|*|-::*|--dir|/v|--loglevel|warning":              {Bind: []string{"0.0.0.0"}, Dir: "/v", LogLevel: "warn"},
	"--bind|127.0.0.1 -::1|--protected-mode|yes":             {Bind: []string{"127.0.0.1", "-::1"}, Protected: true},
	"--cluster-enabled|no|--replicaof|NO|ONE|--tls-port|0":   {},
	"--dbfilename|keys":                                      {DataFiles: []string{"keys"}},
	"--notify-keyspace-events|Ex":                            {KeyEvents: new(keyevent.Keyevent | keyevent.Expired)},
	"--notify-keyspace-events|":                              {KeyEvents: new(keyevent.Flags)},
}

func TestParse(t *testing.T) {
	for line, want := range accepted {
		got, err := Parse(strings.Split(line, "|"))
		got.PasswordAt, got.DirAt, got.ignored = "", "", nil
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, %v", line, got, err)
		}
	}
	for line, want := range map[string]string{
		"/missing.conf|--port|1":           "the configuration file: open /missing.conf",
		"/":                                "Docker creates one",
		"/dev/null|secret":                 "only options may follow",
		"--replicaof|a|1|--aclfile|secret": "--replicaof: not supported: this image runs one node\n--aclfile: not supported",
		"--requirepass=secret":             "--requirepass: write a space",
		"--requirepass|secret|more":        "--requirepass: want one value",
		`--requirepass "secret`:            "--requirepass: ",
		"--requirepas|secret":              "did you mean requirepass?",
		"--bind":                           "--bind: want",
		"--bind|::|127.0.0.1":              "--bind: want",
		"--bind|a,b|c":                     "--bind: want",
		"--dir|a|secret":                   "--dir: want",
		"--dir|":                           "--dir: want",
		"--include|a|secret":               "--include: want",
		"--include|":                       "--include: want",
		"--loglevel|secret":                "--loglevel: want",
		"--databases|0":                    "--databases: want",
		"--user|":                          "--user: want a name",
		"--user|bob|on|>":                  "--user: the password is empty",
		"--user|bob on >secret":            "--user: want the name and each rule",
		"--port|0":                         "--port: want",
		"--databases|32":                   "--databases: want",
		"--bind|10.0.0.1,10.0.0.2":         "--bind: want",
		"--notify-keyspace-events|Em":      "--notify-keyspace-events: the event class 'm'",
	} {
		_, err := Parse(strings.Split(line, "|"))
		if text := fmt.Sprint(err); !strings.Contains(text, want) || strings.Contains(text, "secret") {
			t.Errorf("%s: %s", line, text)
		}
	}
}

func writeConf(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// passwords maps files that Valkey reads in the same way to their password.
var passwords = map[string]string{
	`requirepass a"b c"'d'e`:                                "ab cde",
	"requirepass \"two words\"":                             "two words",
	"  # requirepass no\r\n\tREQUIREPASS\tYes \r\n":         "Yes",
	"requirepass old\nrequirepass 'it\\'s'\n":               "it's",
	`requirepass "a\x41\n\"\\"`:                             "aA\n\"\\",
	`requirepass 'a\n'`:                                     `a\n`,
	"requirepass #a#b\nsave \"\"\nsave 60 1 10 100":         "#a#b",
	"\"requirepass\" $ecret\nsave \"900 1\"":                "$ecret",
	"requirepass pä\u00a0ß\noom-score-adj-values 0 200 800": "pä\u00a0ß",
}

// refusedFiles maps files that Valkey refuses too to a part of the error.
var refusedFiles = map[string]string{
	"\n\nrequirepass":                   "conf:3: requirepass: want a value",
	"requirepass secret words":          "conf:1: requirepass: want one value",
	"requirepass secret # comment":      "conf:1: requirepass: a comment needs its own line",
	"requirepass \"secret":              "conf:1: requirepass: a quote is not closed",
	"requirepass=secret":                "conf:1: requirepass: write a space before the value, not '='",
	"requirepass: secret":               "not ':'",
	"requirepass\u00a0secret":           `not '\u00a0'`,
	"--requirepass secret":              "did you mean requirepass?",
	"appendonly yes requirepass secret": "conf:1: appendonly: want one value",
	"save 60 1 requirepass secret":      "conf:1: save: want a value such as 60 1",
	"requirepass\nsecret":               "conf:2: unknown directive",
	"requirepass\nsecret!1":             "conf:2: unknown directive",
	"requirepass\nsecret'1":             "conf:2: a quote is not closed",
	"; secret":                          "conf:1: want a directive",
	"*1":                                "conf:1: want a directive",
	"cluster-enable yes":                "did you mean cluster-enabled?",
	"include /missing.conf":             "conf:1: include: the configuration file: open /missing.conf",
}

func TestFile(t *testing.T) {
	dir := t.TempDir()
	for text, want := range merged(passwords, map[string]string{
		"\ufeffrequirepass a":                     "a",
		"# joined\n\ufeffrequirepass a":           "a",
		"# mixed\rrequirepass a\n":                "a",
		"\xff\xfe" + utf16le("requirepass a\r\n"): "a",
	}) {
		if o, err := Parse([]string{writeConf(t, dir, "conf", text)}); err != nil || o.Password != want {
			t.Errorf("%q: %q, %v", text, o.Password, err)
		}
	}
	for text, want := range merged(refusedFiles, map[string]string{
		"\nrequirepass secret\xe9":                           "conf:2: not valid UTF-8",
		"requirepass a\x00secret":                            "NUL",
		"requirepass ${PASSWORD}":                            "variables are not expanded",
		"user bob on >${PASSWORD}":                           "conf:1: user: variables are not expanded",
		"port 1\nrename-command FLUSHALL \"\"":               "conf:2: rename-command: not supported: TERCET_FLUSH_ALLOWED=false",
		"tls-port 6380\ncluster-enabled yes":                 "conf:2: cluster-enabled: not supported",
		"include " + dir + "/conf\ninclude " + dir + "/conf": "include itself",
	}) {
		_, err := Parse([]string{writeConf(t, dir, "conf", text)})
		if got := fmt.Sprint(err); !strings.Contains(got, want) || strings.Contains(got, "secret") {
			t.Errorf("%q: %s", text, got)
		}
	}
}

func merged(a, b map[string]string) map[string]string {
	maps.Copy(b, a)
	return b
}

func utf16le(ascii string) string { return strings.Join(strings.Split(ascii, ""), "\x00") + "\x00" }

func TestIncludesAndOptionsOverride(t *testing.T) {
	dir := t.TempDir()
	writeConf(t, dir, "a.inc", "port 1\nrequirepass a\nhz 10")
	writeConf(t, dir, "b.inc", "port 2\nrequirepass b")
	file := writeConf(t, dir, "conf", "dir "+dir+"\nsave 1 1\nsave 2 2\ninclude *.inc\ninclude none/*\nappendonly yes")
	o, err := Parse([]string{file, "--port", "3", "--maxmemory", "1gb"})
	if err != nil || o.Password != "b" || o.Port != "3" {
		t.Fatalf("%+v, %v", o, err)
	}
	for _, want := range []string{"of " + file + " have no effect", "save in line 2, appendonly in line 6 (", "a.inc:3: hz (", "--maxmemory ("} {
		if !strings.Contains(o.Notice(), want) {
			t.Errorf("no %q in: %s", want, o.Notice())
		}
	}
}

// TestFileAgainstValkey checks the expectations above, and that the table has every setting with its default.
func TestFileAgainstValkey(t *testing.T) {
	testenv.Integration(t)
	dir := t.TempDir()
	for text, password := range passwords {
		server := redistest.StartProgram(t, "valkey-server", "--include", writeConf(t, dir, "conf", text))
		if reply, err := resptest.Dial(t, server.Addr()).Do("AUTH", password); reply.Text != "OK" {
			t.Errorf("%q: %+v, %v", text, reply, err)
		}
		server.Kill()
	}
	for text := range refusedFiles {
		out, _ := exec.Command("valkey-server", writeConf(t, dir, "conf", text), "--port", "0").CombinedOutput()
		if !strings.Contains(strings.ToUpper(string(out)), "FATAL") {
			t.Errorf("%q: %s", text, out)
		}
	}
	settings, err := resptest.Dial(t, redistest.StartProgram(t, "valkey-server").Addr()).Do("CONFIG", "GET", "*")
	if err != nil || len(settings.Items) < 400 {
		t.Fatalf("%+v, %v", settings, err)
	}
	for pair := range slices.Chunk(settings.Items, 2) {
		name, value := pair[0].Text, pair[1].Text
		if _, err := Parse([]string{writeConf(t, dir, "conf", fmt.Sprintf("%s %q", name, value))}); err != nil && (value != "" || table[name].refused == "") {
			t.Error(err)
		}
	}
}

func FuzzParse(f *testing.F) {
	for line := range accepted {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line string) {
		if strings.Contains(strings.ToLower(line), "include") {
			t.Skip("it would read this machine's files")
		}
		o, err := Parse(strings.Split("--port|1|"+line+"|--requirepass|last", "|"))
		if err == nil && (o.Password != "last" || strings.Count(o.Notice(), "--") != len(o.ignored)) {
			t.Errorf("%+v, %s", o, o.Notice())
		}
	})
}

// FuzzFile checks that no text hides a later line, and that every error has a place.
func FuzzFile(f *testing.F) {
	for text := range merged(passwords, merged(refusedFiles, map[string]string{})) {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		p := parser{files: filesMax + 1} // reads no includes
		p.applyText("conf", text+"\nrequirepass last")
		if p.Password != "last" {
			t.Errorf("the password is %q", p.Password)
		}
		for _, err := range p.invalid {
			if !strings.HasPrefix(err.Error(), "conf:") {
				t.Error(err)
			}
		}
	})
}

func TestAddresses(t *testing.T) {
	o, _ := Parse([]string{"--bind", "::1", "-192.0.2.1", "-127.0.0.1", "cache", "--port", "1"})
	if got, err := o.Addresses("0.0.0.0:6379"); fmt.Sprint(got) != "[[::1]:1 127.0.0.1:1 cache:1]" {
		t.Error(got, err)
	}
}

func TestAllowNoPassword(t *testing.T) {
	for _, c := range []struct{ args, env, want string }{
		{"", "REDIS_PORT=tcp://10.0.0.1:6379 POSTGRES_PASSWORD=secret VALKEY_EXTRA_FLAGS=--save", "published port"},
		{"", "ALLOW_EMPTY_PASSWORD=yes REDIS_PASSWORD= REDIS_DISABLE_COMMANDS=FLUSHDB,FLUSHALL REDIS_REPLICATION_MODE=master", "published port"},
		{"--protected-mode|no", "", "published port"},
		{"--protected-mode|yes", "", "only clients on loopback"},
		{"--requirepass", "", "error: --requirepass: the password is empty"},
		{"--appendonly|yes --requirepass secret", "", "--appendonly: want one value"},
		{"--bind|0.0.0.0 --requirepass secret", "", "--bind: want"},
		{"--save|60|1|-requirepass|secret", "", "--save: want a value"},
		{"", "REDIS_PASSWORD=secret", "REDIS_PASSWORD is set"},
		{"", "VALKEY_PASSWORD=", "VALKEY_PASSWORD is set"},
		{"", "ALLOW_EMPTY_PASSWORD=yes REDISPASS=secret", "REDISPASS is set"},
		{"", "REDIS_PASSWORD_FILE=/run/secrets/a", "REDIS_PASSWORD_FILE is set"},
		{"", "REDISCLI_AUTH=secret", "REDISCLI_AUTH is set"},
		{"", "REDIS_ARGS=--requirepass", "REDIS_ARGS is set"},
		{"", "ALLOW_EMPTY_PASSWORD=no", "ALLOW_EMPTY_PASSWORD is set"},
		{"", "VALKEY_REPLICATION_MODE=replica", "VALKEY_REPLICATION_MODE is set"},
	} {
		o, err := Parse(strings.FieldsFunc(c.args, func(r rune) bool { return r == '|' }))
		if err != nil {
			t.Fatal(err)
		}
		got, err := o.AllowNoPassword(ParseEnvironment(strings.Fields(c.env)))
		if err != nil {
			got = "error: " + err.Error()
		}
		if !strings.Contains(got, c.want) || strings.Contains(got, "secret") {
			t.Errorf("%+v: %s", c, got)
		}
	}
}

func TestDoubtsAboutPasswords(t *testing.T) {
	for variable, want := range map[string]string{
		"TERCET_VALKEY_PASSWORD=secret": "<nil>",
		"REDIS_PASSWORD=secret":         "pass the password as --requirepass",
		"REDIS_PASSWORD_FILE=/secret":   "use the options",
		"ALLOW_EMPTY_PASSWORD=no":       "use the options",
	} {
		var o Options
		env := ParseEnvironment([]string{variable})
		if got := fmt.Sprint(o.Doubts(env, false).Err()); !strings.Contains(got, want) || strings.Contains(got, "secret") {
			t.Errorf("%s: %s", variable, got)
		}
		if err := o.Doubts(env, true).Err(); err != nil {
			t.Errorf("%s beside a password: %v", variable, err)
		}
	}
}

func TestNoOptionsChangeNothing(t *testing.T) {
	var o Options
	if got, err := o.Addresses("127.0.0.1:7"); !slices.Equal(got, []string{"127.0.0.1:7"}) || o.Notice() != "" {
		t.Errorf("addresses %q, %v, notice %q", got, err, o.Notice())
	}
}

// A password must be the one that Valkey reads from the same line.
func TestEscapesInAQuotedWord(t *testing.T) {
	for quoted, want := range map[string]string{`"\a41"`: "\a41", `"\x41"`: "A", `"\x"`: "x", `'\n\''`: `\n'`} {
		if got, err := split(quoted); len(got) != 1 || got[0] != want {
			t.Errorf("%s is %q, %v; want %q", quoted, got, err, want)
		}
	}
	if got, err := split(`"a\`); err == nil {
		t.Errorf("an open quote is read as %q", got)
	}
}
