// Package openapi tests the OpenAPI document with other projects' tools, against a real node.
package openapi

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

type object = map[string]any

// startNode returns a new node's URL and its document, which names only that server.
func startNode(t *testing.T) (url string, document object) {
	url = harness.Start(t, harness.Options{Nodes: 1}).Leader().URL()
	res, err := http.Get(url + "/v1/openapi.json")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if err := json.NewDecoder(res.Body).Decode(&document); err != nil {
		t.Fatal(err)
	}
	document["servers"] = []object{{"url": url}}
	return url, document
}

// workIn writes openapi.json to a new directory, and returns a function that runs a command there.
func workIn(t *testing.T, document object) func(argv ...string) string {
	dir := t.TempDir()
	text, _ := json.Marshal(document)
	if err := os.WriteFile(filepath.Join(dir, "openapi.json"), text, 0o666); err != nil {
		t.Fatal(err)
	}
	return func(argv ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), argv[0], argv[1:]...)
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%q: %v\n%s", argv, err, out)
		}
		return string(out)
	}
}

func TestSchemathesis(t *testing.T) {
	testenv.Integration(t)
	url, document := startNode(t)
	// Other changes take a URL or an address, which the node would contact, or would lock the test out.
	mayChange := regexp.MustCompile(`^/api/v3/|^/v1/(topics|schedules|acl)/`)
	slowOrRemote := regexp.MustCompile(`^/v1/(debug/profiles/|backup$|regions/)`)
	paths := document["paths"].(object)
	for path, item := range paths {
		maps.DeleteFunc(item.(object), func(method string, _ any) bool {
			return slowOrRemote.MatchString(path) || method != "get" && method != "parameters" && !mayChange.MatchString(path)
		})
	}
	receive := paths["/api/v3/topic/{topic}/consumer/{group}"].(object)["post"].(object)
	receive["parameters"] = slices.DeleteFunc(receive["parameters"].([]any), func(p any) bool { return p.(object)["name"] == "Tercet-Wait-Seconds" })

	config, _ := filepath.Abs("schemathesis.toml")
	out := workIn(t, document)(filepath.Join(harness.PythonBin(t, "test/openapi"), "schemathesis"), "--config-file", config,
		"run", "openapi.json", "--url", url, "--phases", "examples,coverage,fuzzing",
		"--seed", fmt.Sprint(harness.Seed(t)), "--max-examples", fmt.Sprint(harness.Scale(10, 200)))
	cases := regexp.MustCompile(`\d{4,} generated.*`).FindString(out)
	if cases == "" {
		t.Errorf("fewer than 1,000 requests:\n%s", out)
	}
	t.Log(cases)
}

// TestJavaClient generates and compiles a client for the whole document, with OpenAPI Generator's default library.
func TestJavaClient(t *testing.T) {
	testenv.Integration(t)
	url, document := startNode(t)
	run := workIn(t, document)
	const plugin = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0"
	run("mvn", "-B", "-q", plugin+":copy", "-Dartifact=org.openapitools:openapi-generator-cli:7.27.0", "-DoutputDirectory=.", "-Dmdep.stripVersion")
	run("java", "-XX:TieredStopAtLevel=1", "-jar", "openapi-generator-cli.jar", "generate", "-g", "java", "-i", "openapi.json",
		"-p", "useSingleRequestParameter=true")
	run("mvn", "-B", "-q", plugin+":copy-dependencies", "-DincludeScope=compile", "-DoutputDirectory=lib")
	run("sh", "-c", `javac -J-XX:TieredStopAtLevel=1 -cp 'lib/*' -d classes $(find src/main -name '*.java')`)
	program, _ := filepath.Abs("testdata/RoundTrip.java")
	run("javac", "-Xlint:all,-path,-classfile", "-Werror", "-cp", "lib/*:classes", "-d", "classes", program)
	got := run("java", "-Dstdout.encoding=UTF-8", "-cp", "lib/*:classes", "RoundTrip", url)
	if want := "same ID: true\nbody: {\"city\":\"Łódź\"}\nnext: null\nacknowledged: 1\nnodes: 1\n"; got != want {
		t.Errorf("got:\n%swant:\n%s", got, want)
	}
}
