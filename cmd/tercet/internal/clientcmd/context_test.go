package clientcmd

import (
	"encoding/json"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/server/wire"
)

// invokeIn runs a command line in an environment.
func invokeIn(env map[string]string, line string, more ...string) (code int, output string) {
	var out clitest.Buffer
	a := newApp(strings.NewReader(""), &out, &out, nil)
	a.Getenv = func(name string) (string, bool) { v, ok := env[name]; return v, ok }
	code = a.run(append(strings.Fields(line), more...))
	return code, out.String()
}

func TestContexts(t *testing.T) {
	// Each server lists one topic, named after itself and the token it saw.
	serve := func(name string) string {
		web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			json.NewEncoder(w).Encode(wire.Topics{Topics: []wire.Topic{{Name: name + "/" + strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ") + "."}}})
		}))
		t.Cleanup(web.Close)
		return web.URL
	}
	prod, staging, other := serve("prod"), serve("staging"), serve("other")
	home := t.TempDir()
	expect := func(variables, line string, code int, want string) {
		t.Helper()
		env := map[string]string{"HOME": home}
		for variable := range strings.FieldsSeq(variables) {
			name, value, _ := strings.Cut(variable, "=")
			env[name] = value
		}
		if got, out := invokeIn(env, line); got != code || !strings.Contains(out, want) {
			t.Errorf("%s %s: exit %d, want %d and %q:\n%s", variables, line, got, code, want, out)
		}
	}
	expect("", "context list", 0, "no contexts")
	expect("TERCET_SERVER="+other, "context set prod", cli.ExitUsage, "--server")
	expect("", "context set prod --server "+prod+" --token-file missing", cli.ExitUsage, "missing")
	expect("", "context set prod --server "+prod, 0, "")
	expect("", "context set prod --token-file "+clitest.File(t, "secret\n"), 0, "")
	expect("", "context set staging --server "+staging, 0, "")
	expect("", "context use nowhere", cli.ExitNotFound, "prod, staging")
	expect("", "context use prod", 0, "current context: prod")
	expect("", "context list", 0, "*  prod")

	expect("", "topic list", 0, "prod/secret.")
	expect("TERCET_TOKEN=env", "topic list", 0, "prod/secret.")
	expect("", "topic list --token-file "+clitest.File(t, "flag"), 0, "prod/flag.")
	expect("", "topic list --server "+other, 0, "other/.")
	expect("TERCET_SERVER="+other, "topic list", 0, "other/.")
	expect("TERCET_SERVER="+other, "topic list --context prod", 0, "prod/secret.")
	expect("", "topic list --context prod --server "+other, 0, "other/secret.")
	expect("TERCET_CONTEXT=staging TERCET_TOKEN=env", "topic list", 0, "staging/env.")
	expect("", "topic list --context nowhere", cli.ExitUsage, "not found")
	expect("", "__complete topic list --context p", 0, "prod\n")
	expect("", "__complete topic show p", 0, "prod/secret.\n")

	expect("", "context delete prod", 0, "current context: none")
	expect("", "context use staging", 0, "")
	expect("", "context unset", 0, "current context: none")
	write := func(name, text string) {
		if err := os.WriteFile(filepath.Join(home, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("prod.token", "home")
	write(".config/tercet/contexts.yaml", "contexts: {a: {server: ['"+prod+"'], token-file: ~/prod.token}, b: {server: ['"+prod+"/api/v3']}}")
	expect("", "topic list --context a", 0, "prod/home.")
	expect("", "topic list --context b", cli.ExitUsage, "base URL")
	write(".config/tercet/contexts.yaml", "contexts: {a: {servers: [x]}}")
	expect("", "context list", cli.ExitUsage, `contexts.yaml:1: unknown key "servers"`)
}

func TestCompletion(t *testing.T) {
	c := terminal{t, startNode(t)}
	for _, topic := range []string{"mail", "order", "orders"} {
		c.must("send", topic, "x")
	}
	c.must("group", "create", "orders", "billing")
	c.must("group", "create", "orders", "audit")
	for line, want := range map[string]string{
		"send ":                     "mail order orders",
		"topic show order":          "order orders",
		"send orders ":              "",
		"group seek orders ":        "audit billing",
		"parked redrive orders b":   "billing",
		"receive orders --group a":  "audit",
		"receive missing --group ":  "",
		"receive --group ":          "",
		"send --token-file /none o": "",
	} {
		_, out := invokeIn(map[string]string{"TERCET_SERVER": c.url}, "__complete", strings.Split(line, " ")...)
		names, _, found := strings.Cut(out, ":4\n") // the directive: no file names
		if got := strings.Join(strings.Fields(names), " "); got != want || !found {
			t.Errorf("%q: %q, want %q", line, out, want)
		}
	}
}

func TestScriptGetsNoNoteOfItsContext(t *testing.T) {
	url, env := startNode(t), map[string]string{"HOME": t.TempDir()}
	invokeIn(env, "context set prod --server "+url)
	invokeIn(env, "context use prod")
	if code, out := invokeIn(env, "send orders x"); code != 0 || strings.Contains(out, "context") {
		t.Errorf("exit %d: %s", code, out)
	}
}

func TestErrorNamesTheDeselectedContext(t *testing.T) {
	node := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer secret" {
			w.WriteHeader(http.StatusUnauthorized)
		}
		w.Write([]byte("{}"))
	}))
	defer node.Close()
	ca := clitest.File(t, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: node.Certificate().Raw})))
	env := map[string]string{"HOME": t.TempDir()}
	invokeIn(env, "context set prod --server "+node.URL, "--ca", ca, "--token-file", clitest.File(t, "secret"))
	expect := func(code int, want string, flags ...string) {
		t.Helper()
		got, out := invokeIn(env, "topic list --server "+node.URL, flags...)
		if got != code || !strings.Contains(out, want) || strings.Contains(out, "--context") != (want != "") {
			t.Errorf("%q: exit %d, want %d and %q:\n%s", flags, got, code, want, out)
		}
	}
	expect(cli.ExitUnavailable, "")
	invokeIn(env, "context use prod")
	expect(cli.ExitUnavailable, "add `--context prod`, or for its CA alone `--ca "+ca+"`")
	expect(cli.ExitFailure, "add `--context prod`; otherwise pass a token", "--ca", ca)
	expect(cli.ExitFailure, "", "--ca", ca, "--token-file", clitest.File(t, "wrong"))
	expect(cli.ExitOK, "", "--context", "prod")
}
