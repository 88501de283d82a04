package userfile

import (
	"bufio"
	"crypto/x509"
	"encoding/binary"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"time"
	"unicode/utf16"

	"tercet.dev/tercet/internal/testing/testcert"
)

func inUTF16(order binary.AppendByteOrder, text string) string {
	var out []byte
	for _, unit := range utf16.Encode([]rune(BOM + text)) {
		out = order.AppendUint16(out, unit)
	}
	return string(out)
}

func write(t *testing.T, content string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

func wantError(t *testing.T, input string, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%q: error %v, want %q", input, err, want)
	}
}

func TestEncodings(t *testing.T) {
	for _, text := range []string{"", "x", "Grüße 🚚\r\n", strings.Repeat("€🚚a", 5000)} {
		for _, saved := range []string{text, BOM + text, inUTF16(binary.LittleEndian, text), inUTF16(binary.BigEndian, text)} {
			if err := iotest.TestReader(NewReader(iotest.HalfReader(strings.NewReader(saved))), []byte(text)); err != nil {
				t.Errorf("%.20q: %.200v", saved, err)
			}
		}
	}
	_, err := ReadAll("f", strings.NewReader(strings.Repeat("x", BytesMax+1)))
	wantError(t, "a large file", err, "larger than 16 MiB")
}

// A line is returned while the writer of a pipe is still silent.
func TestReaderDoesNotWait(t *testing.T) {
	for _, saved := range []string{"{}\n", inUTF16(binary.LittleEndian, "{}\n")} {
		r, w := io.Pipe()
		go io.WriteString(w, saved)
		if line, err := bufio.NewReader(NewReader(r)).ReadString('\n'); line != "{}\n" || err != nil {
			t.Errorf("%q, %v", line, err)
		}
		w.Close()
	}
}

func TestSecret(t *testing.T) {
	for _, saved := range []string{"open sesame", BOM + "open sesame\n", " open sesame \r\n\r\n", inUTF16(binary.LittleEndian, "open sesame\r\n")} {
		if got, err := Secret(write(t, saved)); got != "open sesame" || err != nil {
			t.Errorf("%q: %q, %v", saved, got, err)
		}
	}
	for saved, want := range map[string]string{"": "is empty", BOM + " \r\n": "is empty", "one\ntwo\n": "several lines", "s\xe9same": ":1: not valid UTF-8"} {
		_, err := Secret(write(t, saved))
		wantError(t, saved, err, want)
	}
}

func TestPEM(t *testing.T) {
	ca := testcert.New(t, t.TempDir())
	der, cert, key := ca.TLS.Leaf.Raw, string(ca.CertPEM), strings.ReplaceAll(string(ca.KeyPEM), "\n", "\r\n")
	pair, err := KeyPair(write(t, BOM+cert+BOM+cert), write(t, inUTF16(binary.LittleEndian, key)))
	if err != nil || len(pair.Certificate) != 2 {
		t.Errorf("a chain of %d, %v", len(pair.Certificate), err)
	}
	for saved, want := range map[string]string{
		"\n": "is empty", string(der): "DER", cert + cert[:100]: "1 of 2 PEM blocks", strings.TrimSpace(cert) + cert: "PEM blocks are damaged", key: "holds no certificate",
	} {
		wantError(t, saved, AddCertificates(x509.NewCertPool(), write(t, saved)), want)
	}
}

type document struct {
	Name  string     `yaml:"name"`
	Limit *int64     `yaml:"rate-limit"`
	Share float64    `yaml:"share"`
	On    bool       `yaml:"enabled"`
	Until time.Time  `yaml:"until"`
	Parts []document `yaml:"parts"`
}

func decode(text string) (d document, err error) {
	data, err := ReadAll("f", strings.NewReader(text))
	if err != nil {
		return d, err
	}
	root, err := ParseYAML("f", data)
	if err == nil && root != nil {
		err = DecodeYAML("f", root, &d)
	}
	return d, err
}

func TestYAML(t *testing.T) {
	d, err := decode("# comment\n---\nname: 7\nrate-limit: \"20\"\nshare: '0.5'\nenabled: \"Yes\"\nuntil: 2030-01-31\nparts:\n- &a {name: a}\n- {<<: *a, share: 2}\n---\n")
	if err != nil || d.Name != "7" || *d.Limit != 20 || d.Share != 0.5 || !d.On || d.Until.Year() != 2030 || d.Parts[1].Name != "a" {
		t.Errorf("%+v, %v", d, err)
	}
	for text, want := range map[string]string{
		"name: a\n---\nshare: 1\n":        "f:2: more than one YAML document",
		"name: a\nrateLimit: 1\n":         `f:2: unknown key "rateLimit"; did you mean rate-limit?`,
		"parts:\n- {<<: {colour: red}}\n": `f:2: unknown key "colour"; the keys here are enabled, name,`,
		"rate-limit: many\n":              "f:1: rate-limit must be a number",
		"rate-limit: 2.5\n":               "rate-limit must be a whole number",
		"rate-limit: 1e30\n":              "rate-limit must be a whole number",
		"enabled: perhaps\n":              "enabled must be true or false",
		"until: tomorrow\n":               "until must be a time",
		"parts: a\n":                      "parts must be a list",
		"parts: [a]\n":                    "each item of parts must be a mapping",
		"name: {a}\n":                     "name must be text",
		"- name: a\n":                     "the file must be a mapping",
		"name: a\nname: b\n":              `f:2: duplicate key "name"`,
		"parts: &a [{parts: *a}]\n":       "contains itself",
		"parts:\n\t- name: a\n":           "not tabs",
		"\n# M\xfcller\n":                 "f:2: not valid UTF-8",
	} {
		_, err := decode(text)
		wantError(t, text, err, want)
	}
}

func TestCarriageReturnsEndLines(t *testing.T) {
	if text, err := Read(write(t, "# users\ruser default off\r")); string(text) != "# users\nuser default off\n" || err != nil {
		t.Errorf("%q, %v", text, err)
	}
}

func TestYAMLKeepsWhatWasMeant(t *testing.T) {
	for text, want := range map[string]int64{"010": 10, "'010'": 10, "-007": -7, "09": 9, "00": 0, "0": 0, "0x10": 16, "1_000": 1000, "10.0": 10} {
		if d, err := decode("rate-limit: " + text); err != nil || *d.Limit != want {
			t.Errorf("%s: %+v, %v, want %d", text, d, err, want)
		}
	}
	for _, text := range []string{"2030-01-31 11:00:00Z", "2030-01-31T12:00:00+0100", "'2030-01-31 16:30:00 +05:30'", "2030-01-31 06:00:00.000-05"} {
		if d, err := decode("until: " + text); err != nil || !d.Until.Equal(time.Date(2030, 1, 31, 11, 0, 0, 0, time.UTC)) {
			t.Errorf("%s: %v, %v", text, d.Until, err)
		}
	}
	d, err := decode("# a\u00a0“comment”\nname: \"a\u00a0b costs $5\"\nrate-limit: null\nparts: [{name: 010}, {name: it’s}]\n")
	if err != nil || d.Name != "a\u00a0b costs $5" || d.Limit != nil || d.Parts[0].Name != "010" {
		t.Errorf("%+v, %v", d, err)
	}
}

func TestYAMLNamesLineAndCause(t *testing.T) {
	// Each is line 3 of its file.
	for line, want := range map[string]string{
		"name:":                "name is empty",
		"name: ' '":            "name is empty",
		"rate-limit: # later":  "rate-limit is empty",
		"parts:":               "parts is empty; list its items, or write []",
		"parts: [null]":        "each item of parts is empty",
		"name: ${NAME}":        "name: variables are not expanded",
		"name: 'x-${NAME:-y}'": "name: variables are not expanded",
		"name: $NAME":          "name: variables are not expanded",
		"rate-limit: ${N}":     "rate-limit: variables are not expanded",
		"name: {{ name }}":     "a key must be plain text; templates",
		"name: !secret a":      "YAML tags are not supported",
		"rate-limit: 1.000":    "rate-limit must be a whole number without separators",
		"rate-limt: 1":         `unknown key "rate-limt"; did you mean rate-limit?`,
		"nmae: a":              `unknown key "nmae"; did you mean name?`, //nolint:misspell // a typo is the input
		"name:\u00a0a":         "a no-break space",
		"name: a\u00a0":        "a no-break space",
		"\u00a0\u00a0name: a":  "a no-break space",
		"name: a\u200b":        "an invisible character (U+200B)",
		BOM + "name: a":        "a byte order mark",
		"name: “a”":            "a typographic quote",
	} {
		for _, rest := range []string{"", "\nenabled: true\nuntil: 2030-01-31\n"} {
			_, err := decode("# comment\nshare: 1\n" + line + rest)
			wantError(t, line+rest, err, "f:3: "+want)
		}
	}
}

func TestYAMLSyntaxErrorHasAHint(t *testing.T) {
	for line, want := range map[string]string{
		"name:a":            "with a space after the colon",
		"name: a: b":        `quote a value that contains ": "`,
		"name: “a: b”":      `quote a value that contains ": "`,
		"  name: a":         "check the indentation",
		"- name: a":         "check the indentation",
		"parts: [{name: a}": "check the commas and brackets",
		`name: "a`:          "close the quote",
		`name: "C:\Users"`:  "backslashes in single quotes",
		"name: *":           "starts with *",
		"\tname: a":         "not tabs",
		"n\x00a\x00":        "save the file as UTF-8",
	} {
		_, err := decode("# comment\nshare: 1\n" + line + "\nenabled: true\n")
		wantError(t, line, err, want)
	}
	_, err := decode("share: 1\nname: a: b\n")
	wantError(t, "a second colon", err, "f:2: invalid YAML")
}

func TestSecretInUTF16NeedsItsMark(t *testing.T) {
	_, err := Secret(write(t, "a\x00b\x00"))
	wantError(t, "UTF-16LE", err, "save the file as UTF-8")
}

func TestExpandHome(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.MkdirAll("~/data", 0o700); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{"~/a": "/home/u/a", "~other/a": "~other/a", "a/~/b": "a/~/b", "~/data": "~/data"} {
		if got := ExpandHome(path, func(string) (string, bool) { return "/home/u", true }); got != want {
			t.Errorf("%s: %s, want %s", path, got, want)
		}
	}
}

// FuzzParse checks that no input causes a panic, and that every error names the file.
func FuzzParse(f *testing.F) {
	for _, seed := range []string{"", "name: a\nparts: [{share: 1}]\n", "a:\u00a0b\nc: d", `{"a": [1,]}`, "parts: &a [*a]"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := decode(text); err != nil && !strings.HasPrefix(err.Error(), "f:") {
			t.Errorf("error without the file: %v", err)
		}
		if line, err := JSONSyntax([]byte(text)); err != nil && (line < 1 || line > 1+strings.Count(text, "\n")) {
			t.Errorf("line %d: %v", line, err)
		}
	})
}
