package clientcmd

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/wire"
)

func TestSendLinesEncodings(t *testing.T) {
	const lines = "{\"to\":\"Zoë\"}\r\n{\"to\":\"Zoé\"}\r\n"
	for name, input := range map[string]string{
		"BOM":          userfile.BOM + lines,
		"joined files": userfile.BOM + strings.Replace(lines, "\n", "\n"+userfile.BOM, 1),
		"UTF-16":       clitest.UTF16(lines),
	} {
		q := newFakeQueue(t)
		code, _, stderr := sendLinesTo(t, q, input, "--key-field", "to")
		if want := map[string]string{"Zoë": `{"to":"Zoë"}`, "Zoé": `{"to":"Zoé"}`}; code != 0 || !maps.Equal(q.keys, want) {
			t.Errorf("%s: exit %d, stored %q, %s", name, code, q.keys, stderr)
		}
	}
}

// None of these inputs publishes anything, and each error names the cause.
func TestSendLinesNamesTheCause(t *testing.T) {
	for input, want := range map[string]string{
		"{\"to\":\"Zo\xeb\"}\n{\"to\":\"Zo\xe9\"}\n": "line 2 was skipped: not valid UTF-8",
		`{"to":"\ud800"}` + "\n" + `{"to":"\ud801"}`: "U+FFFD",
		"{\x00}\x00": "not JSON",
		"\xff\xfe{\x00\"\x00t\x00o\x00\"\x00:\x00\"\x00\x00\xd8a\x00\"\x00}\x00": "U+FFFD",
		"[\n{\"to\":1},\n{\"to\":2}\n]\n":                                        "jq -c",
		"[{\"to\":1},\n{\"to\":2}\n]\n":                                          "jq -c",
		"{\"all\": [\n{\"to\":2}\n]}\n":                                          "jq -c",
		"{\"count\": 1,\n\"all\": [\n{\"to\":2}\n]}\n":                           "jq -c",
		"{\"to\":1}\r{\"to\":2}\r":                                               "carriage return",
		`{"To":1}`:                                                               `no field "to" (there is "To")`,
		`{"to":null}`:                                                            `field "to" is null`,
		`{"to":""}`:                                                              `field "to" is empty`,
	} {
		q := newFakeQueue(t)
		code, _, stderr := sendLinesTo(t, q, input, "--key-field", "to")
		if code != cli.ExitFailure || len(q.bodies) != 0 || !strings.Contains(stderr, want) {
			t.Errorf("%q: exit %d, stored %v, %s", input, code, q.bodies, stderr)
		}
	}
}

// JSON is text and follows the rules for text. Any other body is bytes.
func TestSendOneEncodings(t *testing.T) {
	c := terminal{t, startNode(t)}
	for _, k := range []struct{ input, contentType, wantBody, wantType string }{
		{userfile.BOM + `"é"`, "", `"é"`, "application/json"},
		{clitest.UTF16(`"é"`), "application/ld+json", `"é"`, "application/ld+json"},
		{clitest.UTF16("a;b"), "", clitest.UTF16("a;b"), "application/octet-stream"},
		{"\x00\xff", "", "\x00\xff", "application/octet-stream"},
		{"\"\xe9\"", "application/octet-stream", "\"\xe9\"", "application/octet-stream"},
	} {
		if code, _, stderr := c.pipe(k.input, "send", "t", "--content-type", k.contentType); code != 0 {
			t.Fatalf("%q: %s", k.input, stderr)
		}
		m := messages(t, c.must("receive", "t", "--ack", "-o", "json"))[0]
		if string(m.Body) != k.wantBody || m.ContentType != k.wantType {
			t.Errorf("%q arrives as %q, %s", k.input, m.Body, m.ContentType)
		}
	}
	if code, _, stderr := c.pipe("\"\xe9\"", "send", "t"); code == 0 || !strings.Contains(stderr, "UTF-8") {
		t.Errorf("JSON in Windows-1252: exit %d, %s", code, stderr)
	}
}

func TestManifestFiles(t *testing.T) {
	read := func(text string) ([]wire.Subscription, string, error) {
		var warnings strings.Builder
		getenv := func(name string) (string, bool) { return " ", name == "BLANK" }
		m, err := readManifest("-", false, strings.NewReader(text), getenv, func(format string, args ...any) { fmt.Fprintf(&warnings, format, args...) })
		return m.subscriptions, warnings.String(), err
	}
	subscription := func(more string) string {
		return "subscriptions:\r\n- {topic: t, consumerGroup: g, url: 'https://app.example.com', " + more + "}\r\n"
	}
	subs, _, err := read(clitest.UTF16(subscription(`maxDeliveries: 010, bearerToken: {file: ` + clitest.File(t, userfile.BOM+"abc \r\n") + "}")))
	if err != nil || *subs[0].MaxDeliveries != 10 || subs[0].BearerToken != "abc" {
		t.Errorf("%+v, %v", subs, err)
	}
	for more, want := range map[string]string{
		"secret: {File: x}":                                   `stdin:2: unknown key "File"; did you mean file?`,
		"secret: {env: BLANK}":                                "BLANK is empty",
		"secret: {env: ''}":                                   "stdin:2: env is empty",
		"secret: {}":                                          "stdin:2: secret: want a value, {file: PATH} or {env: NAME}",
		"bearerToken: '${APP_TOKEN}'":                         "write bearerToken: {env: APP_TOKEN}",
		"bearerToken: {env: $APP_TOKEN}":                      "as in {env: APP_TOKEN}",
		"bearerToken: ":                                       "stdin:2: bearerToken is empty",
		"deploymentId: ''":                                    "stdin:2: deploymentId is empty",
		"maxDeliveries: often":                                "maxDeliveries must be a number",
		"bearerToken: {file: " + clitest.File(t, "") + "}":    "is empty",
		"caCertificate: {file: " + clitest.File(t, "x") + "}": "PEM",
	} {
		if _, _, err := read(subscription(more)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", more, err, want)
		}
	}

	const triggers = `{"functions": {"api/mail.ts": {"experimentalTriggers": [{"type": "queue/v2beta", "topic": "mail"}]}}}`
	changed := func(from, to string) string { return strings.Replace(triggers, from, to, 1) }
	for _, k := range []struct {
		file, said string
		subs       int
	}{
		{clitest.UTF16(triggers), "", 1},
		{changed(`"topic"`, `"retry": 5, "topic"`), `unknown key "retry"`, 1},
		{changed("experimentalTriggers", "queueTriggers"), "functions.api/mail.ts.queueTriggers[0]", 0},
		{changed("queue/", "queues/"), `type "queues/v2beta"`, 0},
		{`{}`, "has no queue trigger", 0},
		{changed(`"mail"`, "\"m\xe4il\""), "UTF-8", 0},
		{`[]`, "want a JSON object", 0},
		{"", "the file is empty", 0},
	} {
		subs, said, err := read("vercel: [{app: 'https://app.example.com', file: " + clitest.File(t, k.file) + "}]")
		if err != nil {
			said += err.Error()
		}
		if len(subs) != k.subs || !strings.Contains(said, k.said) || k.said == "" && said != "" {
			t.Errorf("%q: %d subscriptions, %q, want %q", k.file, len(subs), said, k.said)
		}
	}
}

func TestSecretFiles(t *testing.T) {
	var token string
	var sent wire.Subscription
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		token = r.Header.Get("Authorization")
		json.NewDecoder(r.Body).Decode(&sent)
		io.WriteString(w, "{}")
	}))
	defer web.Close()
	c := terminal{t, web.URL}
	subscribe := strings.Fields("subscription create t --group g --url https://app.example.com")
	c.must(append(subscribe, "--token-file", clitest.File(t, userfile.BOM+"one\n"), "--secret-file", clitest.File(t, "two \r\n"), "--bearer-token-file", clitest.File(t, clitest.UTF16("three\r\n")))...)
	if token != "Bearer one" || sent.Secret != "two" || sent.BearerToken != "three" {
		t.Errorf("%q, %+v", token, sent)
	}
	for _, line := range []string{
		"topic list --token-file", "subscription rotate sub_1 --secret-file", "token create x --scope admin --value-file", "user set x on --password-file",
		strings.Join(subscribe, " ") + " --bearer-token-file", strings.Join(subscribe, " ") + " --endpoint-ca", "topic list --ca",
	} {
		if stderr := c.fails(cli.ExitUsage, append(strings.Fields(line), clitest.File(t, "\n"))...); !strings.Contains(stderr, "is empty") {
			t.Errorf("%s: %s", line, stderr)
		}
	}
}
