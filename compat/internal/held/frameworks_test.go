package held

import (
	"bytes"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/kv"
)

const uuid = "0b1f6a52-7c0e-3d41-9a55-2f8e6c1d7b90"

// workerPops has a digit for each key of a command, which is 1 if it is held. A comma separates the arguments.
var workerPops = map[string]string{
	"brpop,queue:high,queue:default,2":                  "11",
	"brpop,my app[1]:queue:default,2":                   "1",
	"brpop,queue:" + uuid + ",2":                        "1",
	"brpop,celery,celery\x06\x163,celery\x06\x169,1":    "111",
	"brpop,celery,1":                                    "1",
	"brpop,mail,celery,mail\x06\x169,celery\x06\x169,1": "1111",
	"brpop,mail,mail:3,mail:9,1":                        "111",
	"brpop," + uuid + ",mail," + uuid + ":9,mail:9,1":   "0101",
	"blpop,rq:queue:high,rq:queue:low,405":              "11",
	"blpop,rq:queue:high,405":                           "1",
	"brpop,mail,mail_3,mail_9,1":                        "111",
	"brpop,mail,mail\x06\x169,mail\x06\x1610,1":         "111",
	"brpop,mail,mail:9,mail:10,1":                       "111",
	"lpop,rq:queue:high":                                "1",
	"blpop,{shop}:queue:high,{shop}:queue:low,405":      "11",
	"lpop,{shop}:queue:high":                            "1",
	"lpop,resque:queue:high":                            "1",
	"lpop,resque:shop:queue:high":                       "1",
	"brpop,huey.redis.app,1":                            "1",
	"rpop,huey.redis.app":                               "1",
	"bzpopmin,huey.redis.app,1":                         "1",
	"zpopmin,huey.redis.app,1":                          "1",

	"blpop,app:queue:lock,0":                                       "",
	"blpop,{shop}:queue:a,other:queue:a,405":                       "",
	"lpop,app:queue:high,10":                                       "",
	"lpop,SEMAPHORE:printer:AVAILABLE":                             "",
	"brpop,lock,lock-1,1":                                          "",
	"blpop,resque:queue:lock,1":                                    "",
	"blpop,queue:lock,2":                                           "",
	"brpop,queue:lock,0":                                           "",
	"brpop,queue:default,lock,2":                                   "",
	"brpop,waitqueue:lock,2":                                       "",
	"brpop," + uuid + "," + uuid + "\x06\x169,1":                   "",
	"brpop,x.reply.celery.pidbox,x.reply.celery.pidbox\x06\x169,1": "",
	"brpop,celery-lock,1":                                          "",
	"brpop,lock,lock:1,1":                                          "",
	"brpop,lock,lock:12,1":                                         "",
	"rpop,semaphore":                                               "",
	"blmove,rq:queue:a,rq:queue:a:intermediate,left,right,1":       "",
}

// selected returns the digits for a command.
func selected(patterns string, command []byte) (digits string) {
	p := &Patterns{globs: strings.Fields(patterns)}
	args := bytes.Split(command, []byte(","))
	if row := kv.Lookup(args[0]); row != nil && row.Accepts(len(args)) {
		for _, held := range p.Select(row, args) {
			digits += string('0' + rune(held))
		}
	}
	return digits
}

func TestOnlyTheFrameworksQueuesAreHeldByDefault(t *testing.T) {
	for command, want := range workerPops {
		if got := selected("", []byte(command)); got != want {
			t.Errorf("%q: %q, want %q", command, got, want)
		}
	}
}

func TestPatternsAddAndExcludeKeys(t *testing.T) {
	for _, c := range []struct{ patterns, command, want string }{
		{"jobs:*", "blpop,jobs:a,lock,0", "10"},
		{"jobs:*", "brpop,queue:default,2", "1"},
		{"!queue:low", "brpop,queue:high,queue:low,2", "10"},
		{"!jobs:lock jobs:*", "blpop,jobs:lock,jobs:a,0", "01"},
		{"!*", "brpop,celery,1", ""},
		{`\!odd`, "lpop,!odd", "1"},
	} {
		if got := selected(c.patterns, []byte(c.command)); got != c.want {
			t.Errorf("%s with %q: %q, want %q", c.command, c.patterns, got, c.want)
		}
	}
}

func FuzzSelect(f *testing.F) {
	for command := range workerPops {
		f.Add([]byte(command))
	}
	f.Fuzz(func(t *testing.T, command []byte) {
		byDefault, all := selected("", command), selected("*", command)
		if byDefault != "" && len(byDefault) != len(all) || selected("* !*", command) != "" {
			t.Errorf("%q by default, and %q with all keys", byDefault, all)
		}
	})
}
