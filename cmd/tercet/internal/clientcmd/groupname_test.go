package clientcmd

import (
	"strings"
	"testing"

	"tercet.dev/tercet/server/wire"
)

func TestRouteFileNamesItsGroup(t *testing.T) {
	const file, group = "app/api/orders/route.ts", "app_Sapi_Sorders_Sroute_Dts"
	c := terminal{t, startNode(t)}
	c.must("group", "create", "t", group, "--max-deliveries", "1", "--park")
	id := strings.Fields(c.must("send", "t", "one"))[0]
	c.pipe("", "receive", "t", "--group", file, "--exec", "false")
	for _, step := range [][2]string{
		{"group list t", file}, {"group show t " + group, file}, {"group create t " + file, file}, {"group resume t ./" + file, file},
		{"message show t " + id, file + "  parked"}, {"message list t --state parked --group " + file, id}, {"parked list t " + file, id},
		{"group set t " + file + " --max-deliveries 2", "parkedExpiresAt"}, {"parked redrive t " + file + " --all", "1 redriven"},
		{"receive t --ack --group " + file, "one"},
	} {
		if out := c.must(strings.Fields(step[0])...); !strings.Contains(out, step[1]) || strings.Contains(out, group) {
			t.Errorf("%s printed %q, want %q", step[0], out, step[1])
		}
	}
	if out := c.must("group", "resume", "t", file, "-o", "json"); !strings.Contains(out, `"name":"`+group) {
		t.Errorf("JSON lacks the group's name: %s", out)
	}
	c.must("group", "delete", "t", file, "--confirm", group)
	if out := c.must("group", "list", "t", "-o", "json"); out != "" {
		t.Errorf("left over: %s", out)
	}
}

func TestGroupNamedLikeAFileKeepsItsName(t *testing.T) {
	c := terminal{t, startNode(t)}
	if code, _, stderr := c.pipe("", "group", "create", "t", "worker.js"); code != 0 || !strings.Contains(stderr, "worker_Djs") {
		t.Errorf("exit %d: %s", code, stderr)
	}
	c.must("group", "create", "t", "worker_Djs")
	c.must("group", "delete", "t", "worker.js", "--confirm", "worker.js")
	c.pipe("", "group", "delete", "t", "worker.js", "--confirm", "worker.js") // a retry
	if out := c.must("group", "list", "t", "-o", "json"); !strings.Contains(out, "worker_Djs") || strings.Contains(out, "worker.js") {
		t.Errorf("left over: %s", out)
	}
}

func TestKeepGroupsTakesRouteFiles(t *testing.T) {
	subs := []wire.Subscription{{ConsumerGroup: "api_Snew_Djs"}}
	err := keepGroups(subs, map[string]string{"api/new.js": "api/old.js"}, manifestItem{}, t.Errorf)
	if err != nil || subs[0].ConsumerGroup != "api_Sold_Djs" {
		t.Errorf("the route has group %s: %v", subs[0].ConsumerGroup, err)
	}
}

func TestHintsNameARoutesFile(t *testing.T) {
	s := newSite(t)
	s.must("send", "t", "one")
	s.prints("receive t --group api/[id].js", "tercet ack t --group 'api/[id].js'")
	s.prints("parked list t api/renamed.js", "tercet group list t")
	s.must("group", "pause", "t", "api/[id].js")
	s.prints("receive t --wait 0s --group api/[id].js", "tercet group resume t 'api/[id].js'")

	s.passes(s.manifest("broken", "null", "orders"))
	s.order("")
	s.apply(s.manifest("broken", "null"), "--prune --force", true)
	const subscribe = "subscription create orders --group api/orders.js --url "
	for _, fix := range []string{subscribe, "tercet group delete orders api/orders.js"} {
		s.prints("parked redrive orders api/orders.js --all --dry-run", fix)
	}
	s.prints("group delete orders api/orders.js", "--confirm api_Sorders_Djs")
	s.prints(subscribe+s.app+" -o json", `"api_Sorders_Djs"`)
}
