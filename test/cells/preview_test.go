//go:build integration

package cells

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

//tier:processes
func TestPreviewIsDeletedInEveryCell(t *testing.T) {
	in := start(t, 1, 1)
	root, other := in.at(0), in.at(1)
	endpoint := httptest.NewServer(http.NotFoundHandler())
	defer endpoint.Close()
	other.cli(fmt.Sprintf("source: preview__a__shop\nsubscriptions: [{topic: preview__a__*, consumerGroup: g, url: %q}, "+
		"{topic: preview__a__1, consumerGroup: h, url: %[1]q}]", endpoint.URL), "apply -f -")
	for i := range 10 {
		root.publish(fmt.Sprint("preview__a__", i), "x")
	}
	root.publish("preview__ab__1", "x")
	root.move("preview__a__1", 1)

	in.Kill(other.Node)
	root.awaitUp(1)
	if out, err := root.run("", "preview delete a --confirm a --timeout 1s"); err == nil || err.Error() != "exit status 5" {
		t.Fatalf("without a cell: %v\n%s", err, out)
	}
	in.Start(other.Node)
	in.awaitAll()
	equal(t, "deleted topics", strings.Count(other.cli("", "preview delete a --confirm a"), "deleted topic"), 10)
	root.advance(1)
	other.advance(1)
	left := root.cli("", "topic list") + other.cli("", "subscription list")
	equal(t, "the preview's names in\n"+left, strings.Count(left, "preview__a__"), 0)
	contains(t, left, "preview__ab__1")
}
