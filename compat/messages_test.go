package compat

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
)

const publishNext = "EVAL redis.call('publish','c',redis.call('incr',KEYS[1])) 1 n"

// subscribeAt returns a subscriber of the channel c, at a node that is in touch with the leader.
func subscribeAt(t *testing.T, addr string) *client {
	c := dial(t, addr)
	c.do("GET", "n")
	c.do("SUBSCRIBE", "c")
	return c
}

func (c *client) wantMessages(payloads ...string) {
	c.t.Helper()
	for _, want := range payloads {
		if got := c.reply(); !strings.HasSuffix(got, "|"+want) {
			c.t.Fatalf("got %s, want the message %s", short(got), short(want))
		}
	}
}

func TestMessagesArriveInCommitOrder(t *testing.T) {
	_, _, addrs := threeServers(t, Limits{})
	var subscribers []*client
	for _, addr := range addrs {
		subscribers = append(subscribers, subscribeAt(t, addr))
	}
	const clients, each = 8, 30
	want := make([]string, clients*each)
	for i := range want {
		want[i] = strconv.Itoa(i + 1)
	}
	var wg sync.WaitGroup
	for i := range clients {
		c := dial(t, addrs[i%3])
		wg.Go(func() {
			for k := range each {
				if i%2 == 0 {
					c.want(publishNext, "$-1")
					continue
				}
				name, n, recipients := fmt.Sprint(i, "-", k), 0, 0
				reply := c.together("MULTI", "INCR n", "PUBLISH c "+name, "EXEC")[3]
				if _, err := fmt.Sscanf(reply, "*2|:%d|:%d", &n, &recipients); err != nil || recipients == 0 {
					t.Errorf("EXEC: %s", reply)
					return
				}
				want[n-1] = name
			}
		})
	}
	wg.Wait()
	for _, s := range subscribers {
		s.wantMessages(want...)
	}
}

func TestMessagesOfOneConnectionKeepTheirOrder(t *testing.T) {
	_, _, addrs := threeServers(t, Limits{})
	s, c := subscribeAt(t, addrs[2]), dial(t, addrs[1])
	c.do("FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('say', function(_, a) redis.call('incr', 'calls') pcall(redis.call, 'publish', 'c', a[1]) end)")
	const say = "EVAL redis.call('publish','c',ARGV[1]) 0 "
	for _, input := range []string{
		"MULTI;PUBLISH c 1;" + say + "2;PUBLISH c 3;EXEC",
		"MULTI;PUBLISH c 1;" + say + "2;PING;PUBLISH c 3;EXEC",
		say + "1;PUBLISH c 2;GET k;" + say + "3",
		say + "1;PUBLISH c 2;FCALL say 0 3",
		say + "1;PUBLISH c 2;MULTI;SET k v;PUBLISH c 3;EXEC",
		"SET k v;PUBLISH c 1;MULTI;GET k;PUBLISH c 2;EXEC;PUBLISH c 3",
		"WATCH k;SET k w;MULTI;PUBLISH c aborted;EXEC;MULTI;PUBLISH c 1;EXEC;MULTI;XADD s DELAY 9 * f v;PUBLISH c 2;PUBLISH c 3;EXEC",
	} {
		for _, reply := range c.together(strings.Split(input, ";")...) {
			if reply[0] == '-' || strings.Contains(reply, "|-") {
				t.Errorf("%s: %s", input, reply)
			}
		}
		s.wantMessages("1", "2", "3")
	}
	c.want("GET calls", "$1|1")
	large := strings.Repeat("m", 5<<20)
	c.pipeline([2]string{"MULTI", "+OK"}, [2]string{"SET k v", "+QUEUED"}, [2]string{"PUBLISH c " + large, "+QUEUED"},
		[2]string{"SPUBLISH c m", "+QUEUED"}, [2]string{"EXEC", "*3|+OK|:1|:0"})
	s.wantMessages(large)
}

func TestSubscriberGetsNoMessageFromBeforeItsSubscription(t *testing.T) {
	_, _, addrs := threeServers(t, Limits{})
	s, c := subscribeAt(t, addrs[2]), dial(t, addrs[0])
	for i := range 10 {
		s.do("UNSUBSCRIBE")
		c.want(publishNext, "$-1")
		s.do("SUBSCRIBE", "c")
		c.want(publishNext, "$-1")
		s.wantMessages(strconv.Itoa(2*i + 2))
	}
}
