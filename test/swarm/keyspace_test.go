package swarm

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"tercet.dev/tercet/internal/testing/resptest"
)

// scan checks that a full SCAN returns the application's keys that match a pattern, and nothing that does not match.
func (a *app) scan(x args) {
	pattern := strings.ReplaceAll(x["match"], "T", a.topic)
	matches := func(name string) bool { ok, _ := path.Match(pattern, name); return ok }
	a.withLines(func(lines []line) {
		var found []string
		for cursor, done := "0", false; !done; done = cursor == "0" {
			replies := lines[0].do(readTimeout, []string{"SCAN", cursor, "MATCH", pattern, "COUNT", "1000"})
			if replies == nil {
				return
			}
			cursor = replies[0].Items[0].Text
			for _, name := range replies[0].Items[1].Items {
				found = append(found, name.Text)
				if !matches(name.Text) {
					a.violate("key", "SCAN MATCH %q returns %s", pattern, name.Text)
					return
				}
			}
		}
		for _, k := range a.keys {
			if a.applies("key", k.known && matches(k.name)) && slices.Contains(found, k.name) != (k.value > 0) {
				a.violate("key", "SCAN MATCH %q returns %v while %s is %+v", pattern, found, k.name, k.content)
			}
		}
	})
}

// cache checks that a client's own write invalidates its cached value before the reply to its next command.
func (a *app) cache(x args) {
	a.withKey(x, func(k *key, lines []line) {
		l, next := lines[0], content{value: k.value + 1}
		if len(l.do(readTimeout, []string{"HELLO", "3"}, []string{"CLIENT", "TRACKING", "ON"}, []string{"GET", k.name})) < 3 {
			k.confirm(k.content)
			return
		}
		defer l.Close() // an invalidation could pass for a later reply
		first := l.do(requestTimeout, []string{"SET", k.name, fmt.Sprint(next.value)})
		replies := append(first, l.do(requestTimeout, []string{"PING"})...)
		if !slices.ContainsFunc(replies, func(r resptest.Reply) bool { return r.Text == "OK" }) {
			return
		}
		k.confirm(next)
		if a.applies("stale", len(replies) == 2) && replies[1].Text == "PONG" {
			a.violate("stale", "%s has not invalidated %s after the client's own write", l.node, k.name)
		}
	})
}
