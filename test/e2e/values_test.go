package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	goclient "tercet.dev/tercet/server/client"
	"tercet.dev/tercet/test/harness"
)

const sentValues = `[null, true, false, 0, -1, 0.1, 1.5e300, 9007199254740991, "", "text", "123", "null", "{\"a\": 1}",
	"\ufeffŁódź 🙂 \u2028\u0000\r\n", [], {}, [null, [1, "1"]], {"": 1, "__proto__": {"a": null}, "ż": "2027-01-02T03:04:05Z"}]`

// TestValues sends each value with each sender, and compares what each handler gets. The programs send the header
// "case: SENDER/INDEX", and print "got HANDLER CASE JSON".
func TestValues(t *testing.T) {
	testenv.Integration(t)
	url, port := harness.Start(t, harness.Options{Nodes: 1, Args: pushArgs}).Leader().URL(), harness.FreePorts(t, 1)
	env := []string{"TERCET_URL=" + url, "TERCET_SERVER=" + url, "VALUES=" + sentValues, "TERCET_WEBHOOK_SECRET=" + pushSecret, fmt.Sprint("PORT=", port)}
	for _, group := range []string{"js-typed", "js-plain", "py-typed", "py-plain", "g"} { // a later worker's would be refused
		runCLI(t, 0, "group create values %s --server %s", group, url)
	}
	python := newPythonProject(t, map[string]string{"requirements.txt": "", "values.py": repositoryFile(t, "test/python/values.py")}).
		with(env...).start("tercet init", "exec python values.py")
	p := newProject(t, applicationDir(t, "values"), map[string]string{
		"package.json": `{"type": "module", "dependencies": {"express": "5"}}`, "values.js": repositoryFile(t, "test/e2e/clients/values.js"),
		"secret": pushSecret,
	}).with(env...)
	node := p.start("tercet init --push", "tercet init --worker", "exec node values.js")
	p.await(node, "got js-")
	for _, group := range []string{"js-push-typed", "js-push-plain"} {
		p.with("GROUP=" + group).run(`tercet subscription create values --group $GROUP --url http://127.0.0.1:$PORT/$GROUP --secret-file secret`)
	}

	var values []json.RawMessage
	json.Unmarshal([]byte(sentValues), &values)
	c, _ := goclient.New(goclient.Config{Servers: []string{url}})
	t.Cleanup(c.Close)
	for i, value := range values {
		if _, err := c.Publish(t.Context(), "values", goclient.Message{Body: value, Header: http.Header{"Case": {fmt.Sprint("go/", i)}}}); err != nil {
			t.Fatal(err)
		}
	}
	var got sync.Map
	var consuming sync.WaitGroup
	t.Cleanup(consuming.Wait)
	consuming.Go(func() {
		c.Consume(t.Context(), "values", "g", func(_ context.Context, d *goclient.Delivery) error {
			got.Store("go-plain "+d.Header.Get("Case"), string(d.Body))
			return nil
		}, goclient.ConsumeOptions{Concurrency: 10})
	})

	want := map[string]json.RawMessage{}
	for _, handler := range []string{"js-typed", "js-plain", "js-push-typed", "js-push-plain", "py-typed", "py-plain", "go-plain"} {
		for _, sender := range []string{"js-typed", "js-batch", "js-plain", "js-push", "py-typed", "py-batch", "py-plain", "go"} {
			for i, value := range values {
				// Python's plain send stores a str as text, and only a typed handler looks at the content type.
				if sender != "py-plain" || value[0] != '"' || strings.HasSuffix(handler, "typed") {
					want[fmt.Sprintf("%s %s/%d", handler, sender, i)] = value
				}
			}
		}
	}
	harness.Until(t, 15*time.Second, "every value", func() error {
		for _, line := range regexp.MustCompile(`(?m)^got (\S+ \S+) (.*)\n`).FindAllStringSubmatch(node.Log()+"\n"+python.Log(), -1) {
			got.Store(line[1], line[2])
		}
		for name, value := range want {
			var sent, arrived any
			text, _ := got.Load(name)
			json.Unmarshal(value, &sent)
			if err := json.Unmarshal(fmt.Append(nil, text), &arrived); err != nil || !reflect.DeepEqual(sent, arrived) {
				return fmt.Errorf("%s: %s arrived as %v", name, value, text)
			}
			delete(want, name)
		}
		return nil
	})
}
