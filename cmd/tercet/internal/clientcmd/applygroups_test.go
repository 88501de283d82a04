package clientcmd

import (
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/clitest"
)

// workerManifest returns a manifest with groups of the topic orders. Further keys may follow each name.
func workerManifest(groups ...string) string {
	manifest := "source: shop\ngroups:\n"
	for _, g := range groups {
		manifest += "- {topic: orders, name: " + g + "}\n"
	}
	return manifest
}

// newWorkerSite has three orders, of which the group old has finished two.
func newWorkerSite(t *testing.T) site {
	s := newSite(t)
	for range 3 {
		s.must("send", "orders", "m")
	}
	s.must("group", "create", "orders", "idle")
	s.passes(workerManifest("old"), "group old starts with 3 stored messages")
	s.must("receive", "orders", "--group", "old", "--max", "2", "--ack")
	return s
}

func (s site) groupShows(group, want string) {
	s.t.Helper()
	if _, body := s.request("GET", "/v1/topics/orders/groups/"+group+"?rates=false", ""); !strings.Contains(body, want) {
		s.t.Errorf("group %s: %s, want %s", group, body, want)
	}
}

func TestPollingGroupRenamed(t *testing.T) {
	s := newWorkerSite(t)
	s.refuses(workerManifest("new"), `stdin:3: topic "orders": group new runs 2 stored messages again, after group old`,
		"`keepGroup: old`", "start: end", "start: beginning")
	s.apply(workerManifest("new, start: null"), "", false, "REFUSED")
	s.groupShows("new", "group_not_found")
	s.passes(workerManifest("old", "added"), "group added starts with 3 stored messages")
	s.passes(workerManifest("pinned, deploymentId: d1"))
	s.apply(workerManifest("new"), "--force", true, "WARNING", "1 created")
	s.passes(workerManifest("new"), "1 unchanged")

	s.request("POST", "/v1/topics/orders/purge", "")
	s.must("send", "orders", "m")
	s.passes(workerManifest("later"), "starts with 1 stored message")
}

func TestPollingGroupStart(t *testing.T) {
	s := newWorkerSite(t)
	s.passes(workerManifest("all, start: beginning", "rest, start: end"), "all starts with 3", "rest skips 3")
	s.groupShows("all", `"ready":3`)
	s.groupShows("rest", `"ready":0`)
	s.passes(workerManifest("all, start: end, park: true, maxDeliveries: 3"), "`start` has no effect")
	s.groupShows("all", `"ready":3`)
	s.apply(workerManifest(`g, start: ""`), "", false, "stdin:3: start is empty")
	for _, bad := range []string{"latest", "0"} {
		s.apply(workerManifest("g, start: "+bad), "", false, "stdin:3", "`start: beginning` or `start: end`")
	}

	pushed := func(group, start string) string {
		return workerManifest(group+", paused: true, start: end") +
			"subscriptions: [{topic: orders, consumerGroup: " + group + ", url: '" + s.app + "', start: " + start + "}]"
	}
	s.passes(pushed("a", "null"), "group a skips 3")
	s.groupShows("a", `"ready":0`)
	s.apply(pushed("b", "beginning"), "--prune", true, "start does not apply")
	s.groupShows("b", `"ready":0`)
}

func TestPollingGroupWithFailedReads(t *testing.T) {
	s := newWorkerSite(t)
	node, _ := url.Parse(s.url)
	without := func(route string, status int) site {
		limited := s
		limited.url = serveApp(t, func(w http.ResponseWriter, r *http.Request) {
			r.Close = true
			if strings.HasSuffix(r.URL.Path, route) {
				w.WriteHeader(status)
			} else {
				httputil.NewSingleHostReverseProxy(node).ServeHTTP(w, r)
			}
		})
		return limited
	}
	without("/plan", http.StatusNotFound).refuses(workerManifest("new"), "runs 2 stored messages again")
	without("/messages", http.StatusForbidden).refuses(workerManifest("new"), "runs about 2 stored messages again")
	without("/groups", http.StatusForbidden).apply(workerManifest("new"), "", true, "the plan is incomplete")
}

func TestPollingGroupInAPreview(t *testing.T) {
	s := newWorkerSite(t)
	branch := newJob(t, s.url).with("TERCET_PREVIEW", "pr-1")
	branch.run(0, "apply -f "+clitest.File(t, workerManifest("new")))
	s.must("send", "preview__pr-1__orders", "m")
	s.must("receive", "preview__pr-1__orders", "--group", "new", "--ack")
	branch.run(cli.ExitPrecondition, "apply -f "+clitest.File(t, workerManifest("newer")))
}
