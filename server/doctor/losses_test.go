package doctor

import (
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/api"
)

// groupsAfter returns the facts about the groups of a node that has applied some commands.
func groupsAfter(t *testing.T, commands ...proto.Command) *Facts {
	node := nodetest.Start(t, 1)[0]
	handler, err := server.New(server.Options{Backend: node})
	if err != nil {
		t.Fatal(err)
	}
	web := httptest.NewServer(handler)
	defer web.Close()
	c, err := api.New(api.Options{Servers: []string{web.URL}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, command := range commands {
		if _, err := node.Propose(t.Context(), raft.Proposal{Command: command.AppendTo(nil)}); err != nil {
			t.Fatal(err)
		}
	}
	f := &Facts{Time: time.Now()}
	if err := f.gatherGroups(t.Context(), c, f.Time.Add(-time.Hour)); err != nil {
		t.Fatal(err)
	}
	return f
}

func TestDeadLetterLimitIsReportedBeforeALoss(t *testing.T) {
	s := proto.GroupSettings{Park: settings.On}
	settings.Groups.Find("parkedUndeliveredBytesMax").Set(&s, settings.Value{N: 100_000})
	for _, elapsed := range []time.Duration{0, 2 * time.Hour} {
		f := groupsAfter(t,
			&proto.GroupOverride{Topic: "orders", Group: "g", Revision: 1, Settings: new(settings.WithSubscribers(s, []settings.Subscriber{{Group: s}}))},
			&proto.Publish{Topic: "orders", Messages: []proto.NewMessage{{Retention: time.Hour, Body: make([]byte, 90_000)}}},
			&proto.Advance{By: elapsed})
		got := withTopics(f, run(f, check{name: "losses", run: checkLosses}))
		if len(got) != 1 || !strings.Contains(got[0].Message, "needs 90%") || got[0].Group != "g" {
			t.Errorf("after %v: %+v", elapsed, got)
		}
		if parked := run(f, check{run: checkDeadLetters})[0]; strings.Contains(parked.Fix, "`tercet parked list orders g`") != (elapsed > 0) {
			t.Errorf("after %v: %+v", elapsed, parked)
		}
	}
}

// The topic has no old message, and the group has no backlog.
func TestLosses(t *testing.T) {
	f := groupsAfter(t,
		&proto.GroupSet{Topic: "orders", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.Off}},
		&proto.Publish{Topic: "orders", Messages: []proto.NewMessage{{Retention: time.Hour}}},
		&proto.Receive{Topic: "orders", Group: "g", Max: 1, Visibility: time.Second},
		&proto.Advance{By: 2 * time.Second})
	for _, want := range []string{`warn: group "g" of topic "orders" has lost messages (1 max_deliveries)`, "none seen in the last day"} {
		got := ""
		ok := checkLosses(f, func(status Status, message, _ string) { got += fmt.Sprintf("%s: %s", status, message) })
		if got == "" {
			got = ok
		}
		if !strings.HasPrefix(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		f.Time = f.Time.Add(lossWarning + time.Minute)
	}
}
