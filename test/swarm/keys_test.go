package swarm

import (
	"fmt"
	"strconv"
)

// A key is one of the few Valkey strings that an application's steps share.
type key struct {
	name string
	content
	// known is set if content is what the key has. inDoubt is set from an unknown outcome until the next heal.
	known, inDoubt bool
}

// content is a key's number, 0 if it is missing, and its time to live in ages, 0 for none.
type content struct{ value, ages int }

// age is a number of seconds that no scenario comes near.
const age = 100_000_000

func (k *key) doubt() { k.known, k.inDoubt = false, true }

func (k *key) confirm(c content) { k.content, k.known, k.inDoubt = c, true, false }

// chooseKey returns key i, or the next one on which no earlier write can still take effect.
func (a *app) chooseKey(i int) *key {
	for ; ; i++ {
		for len(a.keys) <= i {
			a.keys = append(a.keys, &key{name: fmt.Sprint(a.topic, ":key:", len(a.keys))})
		}
		if !a.keys[i].inDoubt {
			return a.keys[i]
		}
	}
}

// reread checks that a key has what the last step left, or learns what it has.
func (a *app) reread(k *key, l line) (ok bool) {
	replies := l.do(stallTime, []string{"TTL", k.name}, []string{"GET", k.name})
	if len(replies) < 2 {
		return false
	}
	ttl, _ := strconv.Atoi(replies[0].Text)
	got := content{numberIn(replies[1]), inAges(ttl)}
	expiring := ttl >= 0 && got.ages == 0
	if a.applies("key", k.known) && (got != k.content || expiring) {
		a.violate("key", "%s has %s as %+v with TTL %d, want %+v", l.node, k.name, got, ttl, k.content)
	}
	k.content, k.known = got, !expiring
	return k.known
}

func inAges(ttl int) int { return (ttl + age/2) / age }

func (a *app) rereadKeys() {
	if a.keys == nil {
		return
	}
	a.withLines(func(lines []line) {
		for _, k := range a.keys {
			if !k.inDoubt {
				a.reread(k, lines[0])
			}
		}
	})
}

// withKey runs writes on the step's key. They must confirm it, unless their outcome is unknown.
func (a *app) withKey(x args, write func(k *key, lines []line)) {
	k := a.chooseKey(x.int("slot"))
	a.withLines(func(lines []line) {
		if !k.known && !a.reread(k, lines[0]) {
			return
		}
		k.doubt()
		write(k, lines)
		if k.known {
			a.reread(k, lines[0])
		}
	})
}

// command returns a command on the key, and applies it to c. Only DEL lowers the number.
func (c *content) command(name, key, channel string) []string {
	nextAges := c.ages%3 + 1
	switch name {
	case "SET":
		*c = content{c.value + 1000, 0}
		return []string{name, key, fmt.Sprint(c.value)}
	case "SET-EX":
		*c = content{c.value + 1000, nextAges}
		return []string{"SET", key, fmt.Sprint(c.value), "EX", fmt.Sprint(c.ages * age)}
	case "SET-KEEPTTL":
		c.value += 1000
		return []string{"SET", key, fmt.Sprint(c.value), "KEEPTTL"}
	case "EXPIRE":
		if c.value > 0 {
			c.ages = nextAges
		}
		return []string{name, key, fmt.Sprint(nextAges * age)}
	case "EVAL":
		c.value++
		return []string{name, "local n = redis.call('INCR', KEYS[1]) redis.call('PUBLISH', ARGV[1], n) return n", "1", key, channel}
	case "PUBLISH":
		return []string{name, channel, fmt.Sprint(c.value)}
	case "INCR":
		c.value++
	case "PERSIST":
		c.ages = 0
	case "DEL":
		*c = content{}
	case "":
		name = "GET"
	}
	return []string{name, key}
}
