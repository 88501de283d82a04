package clientcmd

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/server/node"
)

// addSettings adds rows for the duration of a test: a number with its own notation, a count, and a topic's switch.
func addSettings(t *testing.T) {
	topics, groups := settings.Topics, settings.Groups
	t.Cleanup(func() { settings.Topics, settings.Groups = topics, groups })
	speed := &settings.Type{JSON: "string", Syntax: "n/s", Description: "a speed such as 100/s",
		Parse:  func(text string) (uint64, error) { return strconv.ParseUint(strings.TrimSuffix(text, "/s"), 10, 64) },
		Format: func(n uint64) string { return fmt.Sprintf("%d/s", n) },
	}
	settings.Groups = append(slices.Clone(groups),
		&settings.Setting{Name: "speed", Type: speed, Max: 1000, Default: "no limit", Level: feature.Max, Flag: "speed", Valkey: "speed", Combine: settings.Strictest,
			Label: "Top speed", Help: "how fast to go"},
		&settings.Setting{Name: "gears", Type: settings.Count, Max: 6, Default: "one", Level: feature.Max, Flag: "gears", Valkey: "gears", Combine: settings.Sum,
			Label: "Gears", Help: "number of gears"},
		&settings.Setting{Name: "future", Type: settings.Bool, Level: feature.Max + 1, Flag: "future", Valkey: "future", Combine: settings.Largest,
			Label: "Future", Help: "needs a level that the cluster lacks"})
	settings.Topics = append(slices.Clone(topics),
		&settings.Setting{Name: "shiny", Type: settings.Bool, Level: feature.Max, Flag: "shiny", Valkey: "shiny", Label: "Shiny", Help: "make it shine"})
}

// TestAddedSetting follows new rows of the settings table through every interface, and through a restart.
func TestAddedSetting(t *testing.T) {
	addSettings(t)
	config := node.Config{Dir: t.TempDir()}
	var n *node.Node
	c := terminal{t: t}
	start := func() {
		var err error
		if n, err = node.Start(t.Context(), config); err != nil {
			t.Fatal(err)
		}
		c.url = n.URL()
	}
	start()
	defer func() { n.Close() }()
	defer http.DefaultClient.CloseIdleConnections()
	endpoint := httptest.NewServer(http.NotFoundHandler())
	defer endpoint.Close()

	has := func(text string, parts ...string) {
		t.Helper()
		for _, part := range parts {
			if !strings.Contains(text, part) {
				t.Errorf("no %s in %s", part, text)
			}
		}
	}
	api := func(method, path, body string) string {
		t.Helper()
		req, _ := http.NewRequest(method, c.url+path, strings.NewReader(body))
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		text, _ := io.ReadAll(res.Body)
		return string(text)
	}
	valkey := func(command string) string { return valkeyReply(t, n, command) }
	const group = "/v1/topics/t/groups/g"

	// CLI and /v1. Changing one setting keeps the others, new or released.
	has(c.must("group", "create", "--help"), "--speed n/s", "how fast to go (0: no limit)")
	has(c.must("group", "create", "t", "g", "--speed", "100/s", "--max-deliveries", "3", "-o", "json"), `"speed":"100/s"`, `"gears":0`)
	has(api("PATCH", group, `{"gears":2}`), `"speed":"100/s"`, `"gears":2`, `"maxDeliveries":3`)
	has(api("PATCH", group, `{"park":true}`), `"speed":"100/s"`, `"gears":2`)
	has(c.must("group", "set", "t", "g", "--speed", "0", "-o", "json"), `"speed":""`, `"gears":2`)
	has(c.must("topic", "set", "t", "--shiny"), "settings.shiny")
	c.fails(cli.ExitUsage, "group", "set", "t", "g", "--speed", "fast")
	for _, body := range []string{`{"speed":"1001/s"}`, `{"speed":"fast"}`, `{"gears":-1}`, `{"gears":"2"}`, `{"gear":2}`} {
		name, _, _ := strings.Cut(body[2:], `"`)
		has(api("PATCH", group, body), `"invalid_body"`, name)
	}
	has(api("PATCH", group, `{"future":true}`), `"unsupported"`)

	// Valkey.
	has(valkey("TERCET SETGROUP t g SPEED 50/s"), "+OK")
	has(valkey("TERCET GETGROUP t g"), "|speed|$4|50/s|", "|gears|:2|", "|maxdeliveries|:3|")
	has(valkey("TERCET GETSTREAM t"), "|shiny|$3|yes|")
	has(valkey("TERCET HELP"), "SPEED <n/s>", "Make it shine.")
	for _, bad := range []string{"SPEED 1001/s", "GEARS 7", "FUTURE yes"} {
		has(valkey("TERCET SETGROUP t g "+bad), "-ERR", strings.ToLower(strings.Fields(bad)[0]))
	}

	// OpenAPI, from which the console builds its form.
	var spec struct {
		Components struct {
			Schemas map[string]struct{ Properties map[string]map[string]any }
		}
	}
	if err := json.Unmarshal([]byte(api("GET", "/v1/openapi.json", "")), &spec); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"GroupSettings", "GroupChange", "Subscription"} {
		if p := spec.Components.Schemas[name].Properties["speed"]; p["type"] != "string" || p["title"] != "Top speed" || p["x-default"] != "no limit" {
			t.Errorf("schema %s has %v", name, p)
		}
	}

	// A manifest and a flag create two subscriptions, whose values combine and override the group's own.
	apply := func(members string) (code int, output string) {
		code, out, stderr := c.pipe(fmt.Sprintf("subscriptions: [{topic: t, consumerGroup: g, url: %q, %s}]", endpoint.URL, members), "apply", "-f", "-")
		return code, out + stderr
	}
	for _, step := range []struct {
		members, want string
		ok            bool
	}{
		{"speed: 30/s", "1 created", true}, {`speed: 20/s, gears: "1"`, "speed: 30/s → 20/s", true}, {"speed: 20/s, gears: 1", "1 unchanged", true},
		{"sped: 20/s", "did you mean speed", false}, {"speed: fast", "speed", false}, {"gears: 7", "gears", false}, {"future: true", "future", false},
	} {
		code, output := apply(step.members)
		has(output, step.want)
		if (code == 0) != step.ok {
			t.Errorf("%s: exit code %d", step.members, code)
		}
	}
	has(c.must("subscription", "create", "t", "--group", "g", "--url", endpoint.URL, "--deployment", "d", "--speed", "40/s", "--gears", "3", "-o", "json"), `"speed":"40/s"`)

	check := func() {
		t.Helper()
		var g struct{ Settings, OwnSettings map[string]any }
		if err := json.Unmarshal([]byte(c.must("group", "list", "t", "-o", "json")), &g); err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprintln(g.Settings["speed"], g.Settings["gears"], g.OwnSettings["speed"], g.OwnSettings["gears"]); got != "20/s 4 50/s 2\n" {
			t.Errorf("effective and own settings are %s", got)
		}
		has(c.must("subscription", "list", "-o", "json"), `"speed":"20/s"`, `"speed":"40/s"`)
		has(api("GET", "/v1/topics/t", ""), `"shiny":true`)
	}
	check()
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	start()
	check()
}

// A retention that only the Valkey port accepts must not block changes of other settings.
func TestUnchangedSettingIsNotChecked(t *testing.T) {
	n, err := node.Start(t.Context(), node.Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	c := terminal{t, n.URL()}
	c.must("topic", "create", "t")
	if reply := valkeyReply(t, n, "TERCET SETSTREAM t RETENTION 31536000"); reply != "+OK|" {
		t.Fatal(reply)
	}
	c.must("topic", "pause", "t")
}

// valkeyReply runs one inline command, and returns the lines of its reply separated by |.
func valkeyReply(t *testing.T, n *node.Node, command string) string {
	t.Helper()
	conn, err := net.Dial("tcp", n.ValkeyAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprintf(conn, "%s\r\nQUIT\r\n", command)
	reply, _ := io.ReadAll(conn)
	return strings.ReplaceAll(strings.TrimSuffix(string(reply), "+OK\r\n"), "\r\n", "|")
}
