package clientcmd

import (
	"errors"
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/doctor"
	"tercet.dev/tercet/server/wire"
)

func (s site) client() *api.Client {
	cl, err := api.New(api.Options{Servers: []string{s.url}})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(cl.Close)
	return cl
}

// work receives and acknowledges orders as a worker does, and returns their number.
func (s site) work(group string, o api.ReceiveOptions) (int, error) {
	cl := s.client()
	o.Max, o.Worker = 10, "host/1"
	response, err := cl.Receive(s.t.Context(), "orders", group, o)
	if err != nil {
		return 0, err
	}
	messages, err := response.All()
	for _, m := range messages {
		err = errors.Join(err, cl.AcknowledgeAll(s.t.Context(), "orders", group, []string{m.Receipt}))
	}
	return len(messages), err
}

func (s site) works(group string, o api.ReceiveOptions, want int) {
	s.t.Helper()
	if n, err := s.work(group, o); n != want || err != nil {
		s.t.Errorf("group %s got %d messages, want %d: %v", group, n, want, err)
	}
}

func (s site) waits(group, former string) {
	s.t.Helper()
	if _, err := s.work(group, api.ReceiveOptions{}); !errors.Is(err, errs.Of(errs.Precondition)) || !strings.Contains(err.Error(), "keepGroup: "+former) {
		s.t.Errorf("group %s: %v", group, err)
	}
	s.groupShows(group, "group_not_found")
}

func TestWorkerCreatesNoGroupThatReplays(t *testing.T) {
	s := newSite(t)
	s.must("send", "orders", "m")
	s.works("first", api.ReceiveOptions{}, 1)
	s.waits("second", "first") // although no manifest has the topic
	s.works("second", api.ReceiveOptions{Earliest: true}, 1)
	s.passes(workerManifest("first"))
	s.waits("third", "first")
	s.must("send", "orders", "m")
	s.works("second", api.ReceiveOptions{}, 1) // it exists
	s.works("all", api.ReceiveOptions{Earliest: true}, 2)
	s.works("rest", api.ReceiveOptions{Latest: true}, 0)
	s.works("pinned", api.ReceiveOptions{Deployment: "d1"}, 0)
	s.must("receive", "orders", "--group", "by-hand")

	s.request("POST", "/v1/topics/orders/purge", "")
	s.must("send", "orders", "m")
	s.works("third", api.ReceiveOptions{}, 1)
}

func TestOneWorkersNewGroupsAreAdmittedTogether(t *testing.T) {
	for _, namesStart := range []bool{false, true} {
		s := newSite(t)
		s.must("send", "orders", "m")
		s.works("a", api.ReceiveOptions{Earliest: namesStart, WorkerGroups: []string{"b", "not valid"}}, 1)
		s.works("b", api.ReceiveOptions{}, 1)
		s.works("c", api.ReceiveOptions{Earliest: true, WorkerGroups: []string{"renamed"}}, 1)
		s.waits("renamed", "a")
	}
}

func TestDoctorFailsWhileAHandlerWaits(t *testing.T) {
	s := newSite(t)
	waiting := func() (groups string) {
		facts, err := doctor.Gather(t.Context(), s.client(), doctor.StuckAfter)
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range doctor.Diagnose(facts) {
			if f.Check == "handlers" && f.Status == doctor.Failure {
				groups += strings.Split(f.Message, `"`)[1]
			}
		}
		return groups
	}
	s.must("send", "orders", "m")
	s.works("a", api.ReceiveOptions{}, 1)
	s.waits("b", "a")
	if got := waiting(); got != "b" {
		t.Errorf("these handlers wait: %q", got)
	}
	s.works("b", api.ReceiveOptions{Latest: true}, 0)
	if got := waiting(); got != "" {
		t.Errorf("these handlers still wait: %q", got)
	}
}

func TestManifestRenamesAWorkersGroup(t *testing.T) {
	s := newWorkerSite(t)
	s.passes(workerManifest("new, keepGroup: old"), "= group orders old, for consumers named new")
	s.works("new", api.ReceiveOptions{}, 1)
	s.works("old", api.ReceiveOptions{}, 0)
	s.passes(workerManifest("newer, keepGroup: new"), "= group orders old")
	s.passes(workerManifest("old")) // a rollback, beside workers of each version
	for _, name := range []string{"old", "new", "newer"} {
		s.must("send", "orders", "m")
		s.works(name, api.ReceiveOptions{}, 1)
	}
	s.groupShows("old", `"acknowledged":6`)

	s.refuses(workerManifest("new"), "`keepGroup: old`")
	s.refuses(workerManifest("new, keepGroup: odl"), "runs 6 stored messages again")
	s.apply(workerManifest("idle, keepGroup: old"), "", false, "would hide the group idle")
	s.apply(workerManifest("old", "new, keepGroup: old"), "", false, "defined twice")
	s.apply(workerManifest("new, keepGroup: 'a b'"), "", false, "keepGroup and name need")
	s.passes(workerManifest("old", "new, start: beginning")) // the name gets a group of its own
	s.works("new", api.ReceiveOptions{}, 6)
}

func TestRollbackResetsWhatApplyHadSet(t *testing.T) {
	s := newSite(t)
	v1 := workerManifest("read, maxDeliveries: 32") + "topics: [{name: orders}]"
	v2 := workerManifest("read, maxDeliveries: 32, rate: 1/m, maxConcurrency: 2, park: true, excludeDeployments: [d1]") +
		"topics: [{name: orders, depthMax: 5}]"
	s.passes(v1)
	s.must("group", "set", "orders", "read", "--fair")
	_, before := s.request("GET", "/v1/topics/orders/groups/read?rates=false", "")
	s.passes(v2)
	s.apply(v1, "--dry-run", true, "rate: 1/m → -")
	s.apply(v1, "", true, "rate: 1/m → -", "depthMax: 5 → 0", "2 changed")
	s.groupShows("read", before[strings.Index(before, `"settings"`):])

	s.must("group", "set", "orders", "read", "--rate", "1/m") // the same value, but not apply's
	s.passes(v1, "2 unchanged")
	s.passes(v2)
	s.must("group", "set", "orders", "read", "--rate", "2/m")
	s.passes(v1, "maxConcurrency: 2 → 0")
	s.groupShows("read", `"rate":"2/m"`)

	s.passes(v2)
	s.passes("source: other\ntopics: [{name: orders, depthMax: 5}]")
	s.passes(v1, `depthMax stays 5, because the source "other" sets it too`)
}

func TestPruneResetsRemovedEntries(t *testing.T) {
	s := newSite(t)
	v1, v2 := workerManifest("a"), workerManifest("a", "b, rate: 1/m")+"topics: [{name: mail, depthMax: 5}, {name: gone, depthMax: 5}]"
	s.passes(v2)
	s.request("DELETE", "/v1/topics/gone", "")
	s.apply(v1, "", true, "0 changed")
	s.passes("source: shop\ngroups: [{topic: of-another-project, name: g}]", "0 changed")
	s.passes(v1, "~ group orders b", "rate: 1/m → -", "~ topic mail", "0 created, 2 changed")
	if all, err := s.client().Declarations(t.Context()); err != nil || len(all) != 1 || len(all[0].Groups) != 1 {
		t.Errorf("%+v, %v", all, err)
	}
}

func TestRemovedGroupKeepsItsSettingsWhileItHasMessages(t *testing.T) {
	s := newSite(t)
	v1 := workerManifest("a")
	s.passes(workerManifest("a", "b, ordered: true, keyRate: 10/m"))
	s.must("send", "orders", "m")
	s.passes(v1, "keeps its settings while it has messages (1)", "0 changed")
	s.groupShows("b", `"keyRate":"10/m"`)
	s.works("b", api.ReceiveOptions{}, 1)
	s.passes(v1, "keyRate: 10/m → -", "1 changed")

	s.passes(workerManifest("a", "b, ordered: true"))
	s.must("send", "orders", "m", "--delay", "1h")
	s.passes(v1, "keeps its settings", "0 changed")
}

func TestPreviewDeleteForgetsItsDeclarations(t *testing.T) {
	s := newSite(t)
	s.passes(workerManifest("g"))
	branch := newJob(t, s.url).with("TERCET_PREVIEW", "pr-1")
	branch.run(0, "apply -f "+clitest.File(t, workerManifest("g")))
	s.must("preview", "delete", "pr-1", "--confirm", "pr-1")
	if all, err := s.client().Declarations(t.Context()); err != nil || len(all) != 1 || all[0].Topic != "orders" {
		t.Errorf("%+v, %v", all, err)
	}
}

func TestDeclarationsAreChecked(t *testing.T) {
	cl := newSite(t).client()
	groups := map[string]wire.DeclaredSettings{"g": {}}
	for _, bad := range [][]wire.Declaration{
		nil,
		{{Topic: "t", Groups: groups}},
		{{Source: "s", Topic: "t*", Groups: groups}},
		{{Source: "s", Topic: "t"}, {Source: "other", Topic: "u"}},
		{{Source: "s", Topic: "t", Groups: groups, Aliases: map[string]string{"a": "missing"}}},
	} {
		if err := cl.Declare(t.Context(), bad); !errors.Is(err, errs.Of(errs.InvalidBody)) {
			t.Errorf("%+v: %v", bad, err)
		}
	}
}
