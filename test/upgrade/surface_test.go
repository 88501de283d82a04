package upgrade

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

const surfaceFile = "testdata/surface.txt"

// A surface lists what programs can depend on: each command, route, schema or metric with its flags, fields or labels.
type surface map[string][]string

func (s surface) add(item string, parts ...string) { s[item] = append(s[item], parts...) }

// TestSurfaceIsKept fails when something that the latest release offered is gone.
func TestSurfaceIsKept(t *testing.T) {
	t.Parallel()
	released, err := os.ReadFile(surfaceFile)
	if err != nil {
		t.Fatal(err)
	}
	current := survey(t, harness.Binary(t), "../..")
	for line := range strings.Lines(string(released)) {
		item, parts, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		have, ok := current[item]
		if !ok {
			t.Errorf("%s is gone", item)
			continue
		}
		for part := range strings.FieldsSeq(parts) {
			if !slices.Contains(have, part) {
				t.Errorf("%s has lost %s", item, part)
			}
		}
	}
}

func writeSurface(t *testing.T) {
	source := strings.TrimSpace(string(run(t, "../../.ci/released", nil, "source", latest.version)))
	s := survey(t, harness.BinaryOfRelease(t, latest.version), source)
	var b bytes.Buffer
	for _, item := range slices.Sorted(maps.Keys(s)) {
		slices.Sort(s[item])
		parts := strings.TrimSpace(strings.Join(slices.Compact(s[item]), " "))
		fmt.Fprintln(&b, strings.TrimSpace(item+"\t"+parts))
	}
	if err := os.WriteFile(surfaceFile, b.Bytes(), 0o644); err != nil {
		t.Fatal(err)
	}
}

// survey returns the surface of a binary and its source tree.
func survey(t *testing.T, binary, source string) surface {
	s := surface{}
	s.addCommand(t, binary)
	node := connect(t, latest.startOnData(t, binary).Nodes[0])
	s.addRoutes(decode[map[string]any](t, node.call("GET /v1/openapi.json", "")))
	s.addOutputs(node)
	s.addValkey(node)
	s.addMetrics(node)
	s.addMetricNames(t, source)
	return s
}

var (
	helpFlag    = regexp.MustCompile(`(?m)^ +(?:(-\w), )?(--[\w-]+)`)
	helpCommand = regexp.MustCompile(`(?m)^  ([a-z][\w-]*) +[A-Z]`)
)

// addCommand adds a CLI command, its flags and its subcommands, as its help lists them.
func (s surface) addCommand(t *testing.T, binary string, path ...string) {
	item := strings.Join(append([]string{"command tercet"}, path...), " ")
	s.add(item)
	_, help, _ := strings.Cut(string(run(t, binary, nil, append(slices.Clone(path), "--help")...)), "\nUsage:\n")
	for section := range strings.SplitSeq(help, "\n\n") {
		switch heading, _, _ := strings.Cut(section, "\n"); {
		case strings.HasSuffix(heading, "Flags:"):
			for _, m := range helpFlag.FindAllStringSubmatch(section, -1) {
				s.add(item, m[1], m[2])
			}
		case strings.HasSuffix(heading, ":") && heading != "Examples:":
			for _, m := range helpCommand.FindAllStringSubmatch(section, -1) {
				s.addCommand(t, binary, append(slices.Clone(path), m[1])...)
			}
		}
	}
}

// addOutputs adds the fields that client commands print with -o json.
func (s surface) addOutputs(node *session) {
	for _, line := range []string{
		"version", "cluster status", "cluster token list", "topic list", "topic show wal-orders", "group list wal-orders", "group show wal-orders billing",
		"message list wal-delayed --state delayed", "parked list wal-failing g", "parked redrive wal-failing g --all --dry-run", "peek wal-orders --max 1",
		"subscription list", "token list", "user list", "send surface body", "receive surface --group g --ack",
	} {
		for value := range bytes.Lines(node.cli(line + " -o json")) {
			s.add("output of tercet "+line, jsonFields("", decode[any](node.t, value))...)
		}
	}
}

func jsonFields(path string, v any) (fields []string) {
	switch v := v.(type) {
	case []any:
		for _, element := range v {
			fields = append(fields, jsonFields(path+"[]", element)...)
		}
	case map[string]any:
		for key, value := range v {
			fields = append(append(fields, path+"."+key), jsonFields(path+"."+key, value)...)
		}
	}
	return fields
}

// addRoutes adds each operation of an OpenAPI document with its parameters, statuses and fields. The server's own tests
// compare that document with the handlers.
func (s surface) addRoutes(doc map[string]any) {
	for path, methods := range doc["paths"].(map[string]any) {
		shared := methods.(map[string]any)["parameters"]
		for method, operation := range methods.(map[string]any) {
			if method != "parameters" {
				s.add("route "+strings.ToUpper(method)+" "+path, append(specFields(doc, "", shared, 0), specFields(doc, "", operation, 0)...)...)
			}
		}
	}
	s.add("error response", specFields(doc, "", map[string]any{"$ref": "#/components/responses/Error"}, 0)...)
}

// specFields flattens a part of an OpenAPI document into names such as "query:limit", "body.paused", "200.topics[].name"
// and "200.role=leader". It follows references, so that renaming a schema changes nothing.
func specFields(doc map[string]any, path string, v any, depth int) (fields []string) {
	const depthMax = 30 // a schema may refer to itself
	if depth > depthMax {
		return nil
	}
	descend := func(path string, v any) { fields = append(fields, specFields(doc, path, v, depth+1)...) }
	list, _ := v.([]any)
	for _, element := range list {
		descend(path, element)
	}
	object, _ := v.(map[string]any)
	if in, ok := object["in"].(string); ok {
		path = fmt.Sprint(in, ":", object["name"])
		fields = append(fields, path)
	}
	for key, value := range object {
		switch key {
		case "$ref":
			target := any(doc)
			for name := range strings.SplitSeq(strings.TrimPrefix(value.(string), "#/"), "/") {
				target = target.(map[string]any)[name]
			}
			descend(path, target)
		case "properties", "responses", "headers":
			separator := map[string]string{"properties": ".", "headers": ":"}[key]
			for name, member := range value.(map[string]any) {
				if key == "responses" && name == "default" {
					continue // listed once, as "error response"
				}
				fields = append(fields, path+separator+name)
				descend(path+separator+name, member)
			}
		case "content":
			for _, mediaType := range value.(map[string]any) {
				descend(path, mediaType)
			}
		case "enum":
			for _, choice := range value.([]any) {
				fields = append(fields, fmt.Sprint(path, "=", choice))
			}
		case "type":
			types, _ := value.([]any)
			if slices.Contains(append(types, value), "boolean") && object["enum"] == nil {
				fields = append(fields, path+"=true", path+"=false")
			}
		case "items":
			descend(path+"[]", value)
		case "requestBody":
			descend("body", value)
		case "parameters", "schema", "allOf", "oneOf", "anyOf":
			descend(path, value)
		}
	}
	return fields
}

// addValkey adds each Valkey command with its subcommands, and each section of INFO with its fields.
func (s surface) addValkey(node *session) {
	for _, name := range node.command("COMMAND LIST").([]any) {
		command, subcommand, _ := strings.Cut(name.(string), "|")
		s.add("valkey "+command, subcommand)
	}
	section := ""
	for line := range strings.Lines(strings.TrimPrefix(node.command("INFO everything").(string), "txt:")) {
		if name, ok := strings.CutPrefix(line, "# "); ok {
			section = "valkey info " + strings.TrimSpace(name)
		} else if field, _, ok := strings.Cut(line, ":"); ok {
			s.add(section, field)
		}
	}
}

var (
	series     = regexp.MustCompile(`(?m)^(tercet_\w+)(\{.*\})? `)
	label      = regexp.MustCompile(`[{,](\w+)="`)
	metricName = regexp.MustCompile(`"(tercet_\w+)"`)
)

// addMetrics adds the series that a node exports, with their label names.
func (s surface) addMetrics(node *session) {
	harness.Until(node.t, time.Minute, "a metric that needs recent syncs", func() error {
		node.command("SET synced 1")
		if !bytes.Contains(node.call("GET /metrics", ""), []byte("\ntercet_zone_write_seconds{")) {
			return errors.New("not in /metrics")
		}
		return nil
	})
	for _, path := range []string{"/metrics", "/metrics/topics?match=*"} {
		for _, m := range series.FindAllStringSubmatch(string(node.call("GET "+path, "")), -1) {
			s.add("metric " + m[1])
			for _, l := range label.FindAllStringSubmatch(m[2], -1) {
				s.add("metric "+m[1], l[1])
			}
		}
	}
}

// addMetricNames adds the metric names in the source. One idle node does not export those of replication, the gateway or
// the bridge.
func (s surface) addMetricNames(t *testing.T, source string) {
	for _, dir := range []string{"cmd", "compat", "engine", "internal", "raft", "server", "wal"} {
		err := filepath.WalkDir(filepath.Join(source, dir), func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			code, err := os.ReadFile(path)
			if !bytes.Contains(code, []byte("prometheus")) {
				return err
			}
			for _, m := range metricName.FindAllSubmatch(code, -1) {
				s.add("metric " + string(m[1]))
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}
