package compat

import (
	"regexp"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/syncutil"
)

func TestClientsOfAllNodes(t *testing.T) {
	servers, addrs := clusterServers(t)
	admin := dial(t, addrs[0])
	var workers []*client
	var ids []string
	for _, addr := range addrs {
		w := dial(t, addr)
		w.want("CLIENT SETNAME worker", "+OK")
		workers, ids = append(workers, w), append(ids, w.do("CLIENT", "ID")[1:])
	}
	if list := admin.do("CLIENT", "LIST"); strings.Count(list, " name=worker ") != 3 {
		t.Errorf("CLIENT LIST: %s", list)
	}
	for i, w := range workers {
		if list := admin.do("CLIENT", "LIST", "ID", ids[i]); strings.Count(list, "\n") != 1 || !strings.Contains(list, " laddr="+addrs[i]+" ") {
			t.Errorf("CLIENT LIST ID %s: %s", ids[i], list)
		}
		admin.want("CLIENT UNBLOCK "+ids[i], ":0")
		w.blockOn(servers[i], 1, "BLPOP k 0")
		admin.want("CLIENT UNBLOCK "+ids[i]+" ERROR", ":1")
		w.wantReply("BLPOP", "-"+errUnblocked)
	}
	admin.want("CLIENT KILL ID "+ids[1], ":1")
	workers[1].closed("")
	admin.want("CLIENT KILL "+workers[2].nc.LocalAddr().String(), "+OK")
	workers[2].closed("")
	workers[0].want("PING", "+PONG")

	admin.want("ACL SETUSER app on nopass +@all", "+OK")
	for i, addr := range addrs {
		workers[i] = dial(t, addr)
		workers[i].want("AUTH app any", "+OK")
	}
	workers[1].want("CLIENT KILL USER app SKIPME no", ":3")
	for _, w := range workers {
		w.closed("")
	}
	admin.wantLarge("an empty address", admin.do("CLIENT", "KILL", ""), "-ERR No such client")
}

func TestSubscriptionsOfAllNodes(t *testing.T) {
	_, addrs := clusterServers(t)
	for i, addr := range addrs {
		sub, own := dial(t, addr), string(rune('a'+i))
		for _, line := range []string{"SUBSCRIBE all", "SUBSCRIBE " + own, "PSUBSCRIBE all*", "PSUBSCRIBE " + own + "?", "SSUBSCRIBE shard", "PING"} {
			sub.do(strings.Fields(line)...)
		}
	}
	dial(t, addrs[1]).check([][2]string{
		{"PUBSUB CHANNELS", "*4|$1|a|$3|all|$1|b|$1|c"},
		{"PUBSUB CHANNELS a*", "*2|$1|a|$3|all"},
		{"PUBSUB NUMSUB all c none all", "*8|$3|all|:3|$1|c|:1|$4|none|:0|$3|all|:3"},
		{"PUBSUB NUMSUB", "*0"},
		{"PUBSUB NUMPAT", ":4"},
		{"PUBSUB SHARDCHANNELS", "*1|$5|shard"},
		{"PUBSUB SHARDNUMSUB shard", "*2|$5|shard|:3"},
	})
}

func TestMonitor(t *testing.T) {
	servers, addrs := clusterServers(t)
	admin, m := dial(t, addrs[0]), dial(t, addrs[1])
	admin.want("ACL SETUSER ops on nopass +monitor +reset +auth", "+OK")
	admin.want("ACL SETUSER app on nopass +@all -@admin", "+OK")
	m.check([][2]string{{"AUTH app any", "+OK"}, {"MONITOR", "-NOPERM …"}, {"AUTH ops any", "+OK"}, {"MONITOR", "+OK"}})
	for _, addr := range addrs {
		c := dial(t, addr)
		c.check([][2]string{{"AUTH default secret", "+OK"}, {"ACL SETUSER other >secret", "+OK"}, {"SELECT 2", "+OK"}, {"GET", "-ERR …"}, {"SET k v", "+OK"}})
		from := c.nc.LocalAddr().String() + "] "
		for _, want := range []string{"[0 " + from + `"AUTH" "(redacted)" "(redacted)"`, "[0 " + from + `"SELECT" "2"`, "[2 " + from + `"SET" "k" "v"`} {
			if got := m.reply(); !regexp.MustCompile(`^\+\d+\.\d{6} ` + regexp.QuoteMeta(want) + "$").MatchString(got) {
				t.Errorf("got %s, want %s", got, want)
			}
		}
	}
	if list := admin.do("CLIENT", "LIST"); strings.Count(list, " flags=O ") != 1 {
		t.Errorf("CLIENT LIST: %s", list)
	}
	for got := m.do("RESET"); got != "+RESET"; got = m.reply() {
		if !strings.HasSuffix(got, `"RESET"`) {
			t.Fatalf("after RESET: %s", got)
		}
	}
	m.check([][2]string{{"MULTI", "+OK"}, {"MONITOR", "+QUEUED"}, {"EXEC", "*1|-ERR …"}, {"AUTH ops any", "+OK"}, {"MONITOR", "+OK"}})
	admin.want("ACL SETUSER ops -monitor", "+OK")
	admin.want("SET k secret", "+OK")
	m.closed("")
	for _, s := range servers {
		waitFor(t, "recording to end", func() bool { return !s.feed.Active() })
	}
}

func TestSentinel(t *testing.T) {
	f := newFake()
	_, addr := start(t, Options{Backend: f, MasterNames: []string{"one", "two"}})
	c, sub, psub := dial(t, addr), dial(t, addr), dial(t, addr)
	c.check([][2]string{
		{"SENTINEL GET-MASTER-ADDR-BY-NAME any", "*2|$9|127.0.0.1|$4|6379"},
		{"SENTINEL MASTERS", "*2|*20|$4|name|$3|one|$2|ip|$9|127.0.0.1|$4|port|$4|6379|$5|runid|$40|" + hexID("n1.i1") + "|$5|flags|$6|master|…"},
		{"SENTINEL REPLICAS any", "*2|*22|$4|name|$14|127.0.0.1:6380|…"},
		{"SENTINEL SENTINELS any", "*2|*10|$4|name|$40|" + hexID("n2.i2") + "|$2|ip|$9|127.0.0.1|$4|port|$4|6380|…"},
		{"SENTINEL CKQUORUM any", "+OK 3 usable Sentinels.…"},
		{"SENTINEL MASTER " + strings.Repeat("n", 257), "-ERR …"},
		{"HELLO 3", "%…"},
		{"SENTINEL MASTER any", "%10|$4|name|$3|any|…"},
	})
	sub.do("SUBSCRIBE", "+switch-master")
	psub.do("PSUBSCRIBE", "+*")
	sub.do("PING")
	psub.do("PING")
	f.mu.Lock()
	f.status.Leader = "n3"
	syncutil.Signal(f.watches[""][0])
	f.mu.Unlock()
	for _, name := range []string{"any", "one", "two"} {
		message := "|$14|+switch-master|$33|" + name + " 127.0.0.1 6379 127.0.0.1 6381"
		sub.wantReply("SUBSCRIBE", "*3|$7|message"+message)
		psub.wantReply("PSUBSCRIBE", "*4|$8|pmessage|$2|+*"+message)
	}
	c.want("SENTINEL GET-PRIMARY-ADDR-BY-NAME any", "*2|$9|127.0.0.1|$4|6381")
}

func TestConfirmationsIgnoreClientReply(t *testing.T) {
	_, addr := start(t, Options{})
	c := dial(t, addr)
	c.raw("CLIENT REPLY OFF\r\nSUBSCRIBE a b\r\nPING\r\nUNSUBSCRIBE\r\nPING\r\nCLIENT REPLY ON\r\nCLIENT REPLY SKIP\r\nPSUBSCRIBE a\r\nPUNSUBSCRIBE\r\nPING\r\nQUIT\r\n")
	c.closed("*3|$9|subscribe|$1|a|:1|*3|$9|subscribe|$1|b|:2|*3|$11|unsubscribe|$1|a|:1|*3|$11|unsubscribe|$1|b|:0|+OK|" +
		"*3|$10|psubscribe|$1|a|:1|*3|$12|punsubscribe|$1|a|:0|+PONG|+OK|")
}

func TestFirstArgumentRules(t *testing.T) {
	_, addr := nodeServer(t)
	admin, c := dial(t, addr), dial(t, addr)
	admin.want("ACL SETUSER u on nopass ~* +select|0 +SELECT|2 +eval (+get|Key ~k*)", "+OK")
	c.check([][2]string{
		{"AUTH u any", "+OK"}, {"SELECT 2", "+OK"}, {"SELECT 0", "+OK"}, {"SELECT 1", "-NOPERM …"}, {"SELECT 02", "-NOPERM …"},
		{"GET key", "$-1"}, {"GET key\x00x", "-NOPERM …"}, {"GET keys", "-NOPERM …"},
		{"EVAL return(redis.call('select',2)) 0", "+OK"}, {"EVAL return(redis.call('select',1)) 0", "-ERR ACL failure…"},
	})
	admin.want("ACL SETUSER u -@connection +select|1", "+OK")
	c.check([][2]string{{"SELECT 0", "-NOPERM …"}, {"SELECT 1", "+OK"}})
	for _, rule := range []string{"-select|0", "+select|", "+select|0|1", "+config|foo", "+config|get|x", "+nosuch|1", "+|0"} {
		admin.check([][2]string{{"ACL SETUSER u " + rule, "-ERR Error in ACL SETUSER modifier '" + rule + "'…"}})
	}
}

func TestScriptShowAndPeakMemory(t *testing.T) {
	_, addr := nodeServer(t)
	c := dial(t, addr)
	sha := c.do("SCRIPT", "LOAD", "return 1")[len("$40|"):]
	c.check([][2]string{{"SCRIPT SHOW " + strings.ToUpper(sha), "$8|return 1"}, {"SCRIPT SHOW x", "-NOSCRIPT No matching script."}})
	if perc := infoField(c.do("INFO", "memory"), "used_memory_peak_perc"); !regexp.MustCompile(`^(\d\d?\.\d\d|100\.00)%$`).MatchString(perc) {
		t.Errorf("used_memory_peak_perc: %q", perc)
	}
}
