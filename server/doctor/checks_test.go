package doctor

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
)

const healthyMetrics = `tercet_wal_recent_fsync_seconds 0.002
tercet_raft_applied_index 90000
tercet_raft_stalled 0
tercet_backup_last_success_timestamp_seconds 0
tercet_disk_free_bytes 5e10
tercet_disk_reserve_bytes 1e9
tercet_clock_timestamp_seconds 1800000000
tercet_tls_certificate_expiry_timestamp_seconds 1810000000
tercet_build_info{version="v2"} 1
tercet_port_unauthenticated{port="http",bind="network"} 0
tercet_port_unauthenticated{port="valkey",bind="loopback"} 0
`

// facts describes a healthy cluster, with one replacement in the metrics of n2.
func facts(t *testing.T, from, to string) *Facts {
	t.Helper()
	now := time.Unix(1800000000, 0)
	f := &Facts{Time: now, Cluster: wire.Cluster{Leader: "n1", InSync: []string{"a", "b", "c"}, IntendedZones: 3, Level: 10}}
	for _, id := range []string{"n1", "n2", "n3"} {
		text, types := healthyMetrics, map[string]bool{}
		if id == "n2" {
			text = strings.Replace(text, from, to, 1)
		}
		for line := range strings.Lines(text) {
			if name := line[:strings.IndexAny(line, "{ ")]; strings.HasPrefix(name, "tercet_") && !types[name] {
				text, types[name] = "# TYPE "+name+" gauge\n"+text, true
			}
		}
		m, err := ParseMetrics(strings.NewReader(text))
		if err != nil {
			t.Fatal(err)
		}
		f.Nodes = append(f.Nodes, Node{ID: id, LevelMax: 10, Metrics: m, Asked: now, Responded: now.Add(time.Millisecond)})
	}
	return f
}

func TestDiagnose(t *testing.T) {
	group := func(g wire.Group) func(*Facts) { return func(f *Facts) { f.OldGroups = []wire.Group{g} } }
	state := func(s wire.SubscriptionState) func(*Facts) {
		return func(f *Facts) { f.Subscriptions = []wire.Subscription{{ID: "s1", State: &s}} }
	}
	neighbour := func(n wire.Neighbour) func(*Facts) {
		n.Region, n.Outbox, n.Residency, n.QuotaBytes = "cle1", "outbox", "failover", 100
		return func(f *Facts) {
			f.Regions.Neighbours, f.OldGroups = []wire.Neighbour{n}, []wire.Group{{Topic: "outbox", Ready: 5}}
		}
	}
	scrub := func(n wire.NodeScrub) func(*Facts) {
		n.ID = "n2"
		return func(f *Facts) { f.Scrubs.Nodes = []wire.NodeScrub{n} }
	}
	const today, lastMonth = "2027-01-15T01:00:00Z", "2026-12-15T01:00:00Z"
	for _, c := range []struct {
		from, to string
		change   func(*Facts)
		// want is the start of the only problem, and says a part of its message or fix.
		want, says string
	}{
		{},
		{change: scrub(wire.NodeScrub{Last: &wire.ScrubPass{FinishedAt: today}, Repairs: []wire.Repair{{At: lastMonth}}})},
		{change: scrub(wire.NodeScrub{Last: &wire.ScrubPass{FinishedAt: lastMonth}}), want: "warn scrub", says: lastMonth},
		{change: scrub(wire.NodeScrub{Repairs: []wire.Repair{{At: today, Kind: "payload", File: "pack-000007", Source: "n3"}}}), want: "warn scrub", says: "pack-000007"},
		{change: scrub(wire.NodeScrub{DamagedPacks: []string{"pack-000007"}}), want: "fail scrub", says: "cluster replace n2"},
		{change: func(f *Facts) { f.Cluster.Health, f.Cluster.Leader, f.Cluster.Hint = "no_quorum", "", "start n2" }, want: "fail quorum", says: "start n2"},
		{change: func(f *Facts) { f.Nodes[1].Unreachable, f.Nodes[1].Metrics = true, nil }, want: "fail nodes", says: "cluster replace n2"},
		{change: func(f *Facts) { f.Nodes[1].Err, f.Nodes[1].Metrics = errors.New("no route"), nil }, want: "warn nodes", says: "no route"},
		{from: "success_timestamp_seconds 0", want: "warn backup", says: "no backup has succeeded in at least 100 hours",
			to: "success_timestamp_seconds 0\n# TYPE process_start_time_seconds gauge\nprocess_start_time_seconds 1799640000"},
		{from: "success_timestamp_seconds 0", to: "success_timestamp_seconds 1799900000"},
		{from: "success_timestamp_seconds 0", to: "success_timestamp_seconds 1799640000", want: "warn backup", says: "100 hours"},
		{from: "index 90000", to: "index 10", want: "warn lag", says: "n2 is 89990"},
		{from: "5e10", to: "1.5e9", want: "warn disk", says: "n2 has 1.4 GiB"},
		{from: "5e10", to: "9e8", want: "fail disk", says: "cannot store"},
		{from: "5e10", to: "5e10\ntercet_memory_held_bytes 3e8\ntercet_memory_threshold_bytes 3.2e8", want: "warn nodes", says: "holds 286 MiB of memory, and from 305 MiB"},
		{from: "5e10", to: "5e10\n" + `tercet_memory_wait_seconds{holder="Valkey client 10.0.0.7:4000"} 9`, want: "warn nodes", says: "9s for memory held by Valkey client 10.0.0.7:4000"},
		{from: "seconds 0.002", to: "seconds 0.4", want: "warn fsync", says: "n2 takes 400ms"},
		{change: func(f *Facts) { f.Nodes[1].SlowDisk = "has a slow disk" }, want: "warn fsync", says: "n2 has a slow disk"},
		{from: "stalled 0", to: "stalled 1", want: "fail fsync", says: "n2"},
		{from: "seconds 1800000000", to: "seconds 1800000002", want: "warn clock", says: "n2 is 1.999s ahead"},
		{from: "seconds 1800000000", to: "seconds 1799999900", want: "fail clock", says: "ahead of n2"},
		{from: "seconds 1800000000", to: "seconds 1800000002", change: func(f *Facts) { f.Nodes[1].Responded = f.Time.Add(2 * time.Second) }},
		{from: "1810000000", to: "1800100000", want: "warn certificates", says: "expires on 2027-01-16"},
		{from: "1810000000", to: "1801300000\ntercet_tls_certificate_lifetime_seconds 3888000"}, // 15 of 45 days are left
		{from: "1810000000", to: "1800900000\ntercet_tls_certificate_lifetime_seconds 3888000", want: "warn certificates", says: "expires on"},
		{from: "1810000000", to: "1700000000", want: "fail certificates", says: "expired"},
		{from: `"v2"`, to: `"v1"`, want: "warn versions", says: "v1 on n2; v2 on n1, n3"},
		{change: func(f *Facts) { f.Cluster.Level = 9 }, want: "warn versions", says: "cluster finalize"},
		{from: `"network"} 0`, to: `"network"} 1`, want: "fail authentication", says: "token create"},
		{from: `"loopback"} 0`, to: `"loopback"} 1`, want: "warn authentication", says: "--valkey-acl"},
		{from: `"network"} 0`, to: `"loopback"} 1`},
		{change: group(wire.Group{Topic: "a; rm x", Name: "g", Ready: 5, Depth: 5}), want: "fail groups", says: "group show 'a; rm x' g"},
		{change: group(wire.Group{Ready: 5, Rates: &wire.GroupRates{DrainPerSecond: 1}}), want: "warn groups", says: "behind"},
		{change: group(wire.Group{Returned: 5}), want: "warn groups", says: "maxDeliveries"},
		{change: func(f *Facts) { f.GroupsErr = errors.New("forbidden") }, want: "warn groups", says: "forbidden"},
		{change: state(wire.SubscriptionState{State: "failing", LastError: "HTTP 503"}), want: "fail endpoints", says: "HTTP 503"},
		{change: state(wire.SubscriptionState{State: "blocked", BlockedReason: "too many leases"}), want: "fail endpoints", says: "too many leases"},
		{change: state(wire.SubscriptionState{State: "active", Failed: 2}), want: "warn endpoints", says: "no successful push"},
		{change: state(wire.SubscriptionState{State: "active", Succeeded: 900, Failed: 20, RecentRequests: 50, RecentFailed: 20}), want: "warn endpoints", says: "20 of its last 50"},
		{change: state(wire.SubscriptionState{State: "active", Succeeded: 60, Failed: 900, RecentRequests: 50, RecentFailed: 2})},
		{change: state(wire.SubscriptionState{State: "paused", Failed: 2})},
		{change: neighbour(wire.Neighbour{State: "up"})},
		{change: neighbour(wire.Neighbour{State: "down", Deferred: 7, OldestAt: "2027-01-15T07:55:00.000Z"}), want: "warn regions", says: "7 messages are deferred for it, the oldest for 5m0s"},
		{change: neighbour(wire.Neighbour{State: "rejecting"}), want: "fail regions", says: "--neighbour-token-file"},
		{change: neighbour(wire.Neighbour{State: "up", Deferred: 1, RelocationError: "topic_full"}), want: "warn regions", says: "topic_full"},
		{change: neighbour(wire.Neighbour{State: "up", DeferredBytes: 90}), want: "fail regions", says: "90%"},
		{change: neighbour(wire.Neighbour{State: "up", Parked: 2}), want: "warn regions", says: "parked list outbox relocation"},
	} {
		f := facts(t, c.from, c.to)
		if c.change != nil {
			c.change(f)
		}
		var problems []string
		findings := Diagnose(f)
		for _, p := range findings {
			if (p.Status == OK) != (p.Fix == "") || p.Message == "" {
				t.Errorf("incomplete finding %+v", p)
			}
			if p.Status != OK {
				problems = append(problems, fmt.Sprintf("%s %s: %s: %s", p.Status, p.Check, p.Message, p.Fix))
			}
		}
		got := strings.Join(problems, "\n")
		if len(findings) != len(checks) || len(problems) != min(len(c.want), 1) || !strings.HasPrefix(got, c.want) || !strings.Contains(got, c.says) {
			t.Errorf("want %q with %q, got %q", c.want, c.says, got)
		}
	}
}

func TestMissingZoneSaysWhatStillWorks(t *testing.T) {
	const unreachable, behind = "fail nodes: n2 is unreachable", "fail nodes: only 2 of 3 zones are in sync"
	for _, c := range []struct {
		down       bool
		durability string
		want       []string
	}{
		{true, "in-sync", []string{"warn quorum: messages are still accepted, on two disks; another failure stops the cluster", unreachable}},
		{false, "in-sync", []string{"warn quorum: messages are still accepted, on two disks", behind}},
		{true, "all", []string{"fail quorum: messages are refused, because durability all needs every zone", unreachable}},
	} {
		f := facts(t, "", "")
		f.Cluster.Durability, f.Nodes[1].Unreachable = c.durability, c.down
		if c.down { // an idle cluster still lists it as in sync
			f.Cluster.Hint = "run: tercet cluster replace NODE"
		} else {
			f.Cluster.InSync = []string{"a", "c"}
		}
		for _, n := range f.Nodes {
			f.Cluster.Nodes = append(f.Cluster.Nodes, n.ClusterNode)
		}
		var got []string
		for _, p := range Diagnose(f) {
			if p.Status != OK {
				got = append(got, fmt.Sprintf("%s %s: %s", p.Status, p.Check, p.Message))
			}
			if strings.Contains(p.Fix, "NODE") {
				t.Errorf("the fix names no node: %s", p.Fix)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}
