package held

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/kv"
)

const uuid = "0b1f6a52-7c0e-3d41-9a55-2f8e6c1d7b90"

// In these commands, a comma separates the arguments.
var workerPops = map[string]string{
	"brpop,queue:high,queue:default,2":                             "queue:*:Sidekiq",
	"brpop,my app[1]:queue:default,2":                              `my?app\[1]:queue:*:Sidekiq`,
	"brpop,celery,celery\x06\x163,celery\x06\x169,1":               "celery*:Celery",
	"brpop,celery,1":                                               "celery*:Celery",
	"brpop,mail,celery,mail\x06\x169,celery\x06\x169,1":            "celery*:Celery mail:Celery mail??[0-9]:Celery",
	"brpop,mail,mail:3,mail:9,1":                                   "mail:Celery mail:[0-9]:Celery",
	"blpop,rq:queue:high,rq:queue:low,405":                         "rq:queue:*:RQ",
	"lpop,rq:queue:high":                                           "rq:queue:*:RQ",
	"blpop,{shop}:queue:high,{shop}:queue:low,405":                 "{shop}:queue:*:RQ",
	"blpop,app:queue:high,app:queue:low,405":                       "",
	"blpop,{shop}:queue:a,other:queue:a,405":                       "",
	"lpop,{shop}:queue:high":                                       "{shop}:queue:*:RQ",
	"lpop,resque:queue:high":                                       "resque:queue:*:Resque",
	"lpop,resque:shop:queue:high":                                  "resque:shop:queue:*:Resque",
	"lpop,app:queue:high":                                          "",
	"blpop,resque:queue:lock,1":                                    "",
	"blpop,queue:lock,2":                                           "",
	"brpop,queue:lock,0":                                           "",
	"brpop,queue:default,lock,2":                                   "",
	"brpop,waitqueue:lock,2":                                       "",
	"brpop," + uuid + "," + uuid + "\x06\x169,1":                   "",
	"brpop,x.reply.celery.pidbox,x.reply.celery.pidbox\x06\x169,1": "",
	"brpop,celery-lock,1":                                          "",
	"brpop,lock,lock:1,1":                                          "",
	"blmove,rq:queue:a,rq:queue:a:intermediate,left,right,1":       "",
}

func observe(command []byte) (*Unheld, [][]byte) {
	u, args := &NewHolder(nil, "", nil).Unheld, bytes.Split(command, []byte(","))
	u.Observe(kv.Lookup([]byte("hset")), bytes.Fields([]byte("hset {shop}:worker:1 last_heartbeat now")))
	u.Observe(kv.Lookup([]byte("hset")), bytes.Fields([]byte("hset resque:shop:workers:heartbeat host:1:high now")))
	if row := kv.Lookup(args[0]); row != nil && row.Accepts(len(args)) {
		u.Observe(row, args)
	}
	return u, args
}

func TestOnlyTheFrameworksQueuesAreSuggested(t *testing.T) {
	for command, want := range workerPops {
		u, args := observe([]byte(command))
		if got := fmt.Sprint(u.suggestions(&Patterns{})); got != "map["+want+"]" {
			t.Errorf("%q: %s, want %s", command, got, want)
		}
		if n := testing.AllocsPerRun(10, func() { u.Observe(kv.Lookup(args[0]), args) }); n > 0 {
			t.Errorf("%q: %v allocations", command, n)
		}
	}
}

func FuzzSuggestionsCoverTheirKeys(f *testing.F) {
	for command := range workerPops {
		f.Add([]byte(command))
	}
	f.Fuzz(func(t *testing.T, command []byte) {
		u, _ := observe(command)
		value := strings.Join(slices.Collect(maps.Keys(u.suggestions(&Patterns{}))), " ")
		if left := u.suggestions(&Patterns{globs: strings.Fields(value)}); len(left) > 0 {
			t.Errorf("%q leaves %v", value, left)
		}
	})
}
