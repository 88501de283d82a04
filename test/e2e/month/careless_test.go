package month

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
)

// A careless user renames routes, adds keepGroups late, reuses URLs, starts and stops pinning, forces every refused
// apply, and stops each deployment that no command says to keep. No model predicts the outcome. The rule is that a
// command announces every repeat and every unhandled message that it causes.
type careless struct {
	*month
	// successes counts each message's successful runs so far.
	successes map[*message]int
	// abandoned has the messages that a command has said nobody will get.
	abandoned map[*message]bool
	// twice is set once a command has said that two subscribed groups run the same messages, until one is gone.
	twice bool
}

//tier:processes unpinned
func TestMonthOfCarelessDeployments(t *testing.T) {
	testenv.Integration(t)
	for _, name := range []string{"pinned", "handOver", "unpinned"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := &careless{month: startMonth(t, name), successes: map[*message]int{}, abandoned: map[*message]bool{}}
			for range 50 {
				c.act()
			}
			c.pass(120)
			for n, x := range c.messages {
				if c.successes[x] == 0 && !x.poison && x.topic != polledTopic && !c.abandoned[x] {
					t.Errorf("nobody got message %d of %q, and no command said so", n, x.from.id)
				}
			}
			t.Logf("%d days, %d messages, %v", c.now/day, len(c.messages), c.seen)
		})
	}
}

func (c *careless) act() {
	if len(c.releases) > 0 && c.chance(4) {
		c.deploy(oneOf(c.month, c.releases[max(len(c.releases)-3, 0):]...))
	} else {
		c.deploy(c.build())
	}
	for range 3 {
		topic := oneOf(c.month, "orders", "orders", "orders", "orders", "mail", "mail", polledTopic)
		if topic == polledTopic || c.current.files[topic] != "" {
			c.publish(c.current, topic, oneOf(c.month, 0, 0, 25*time.Minute, day), topic == "orders" && c.chance(8))
		}
	}
	c.pass(0)
	if c.chance(2) {
		c.rescue()
	}
	c.pass(oneOf(c.month, 0, 0, 2, 50, 260))
}

func (c *careless) build() *release {
	if c.chance(6) {
		c.pinned = !c.pinned
	}
	n, names := len(c.releases), []string{"orders", "billing", "sales"}
	r := &release{name: fmt.Sprint("dpl_", n), host: oneOf(c.month, n, n, 0, 1), pin: &deployment{},
		files: map[string]string{"orders": "orders", "mail": "mail", "reports": "reports"}, groups: map[string]string{}}
	for topic := range r.files {
		r.groups[topic] = groupOf(topic)
	}
	if old := c.current; old != nil {
		r.files["orders"], r.groups["orders"] = old.files["orders"], old.groups["orders"]
		if c.chance(8) { // the manifest changes, and the deployment does not
			r.name, r.host = old.name, old.host
		}
	}
	switch c.rand.IntN(8) {
	case 0, 1:
		r.files["orders"] = oneOf(c.month, names...)
		r.groups["orders"] = groupOf(r.files["orders"])
	case 2:
		r.files["orders"] = oneOf(c.month, names...)
	case 3:
		r.groups["orders"] = groupOf(oneOf(c.month, names...))
	case 4:
		delete(r.files, "mail")
	}
	if c.pinned {
		r.pin.id = r.name
	}
	c.releases = append(c.releases, r)
	return r
}

var (
	repeatPattern   = regexp.MustCompile(`runs? (\d+) (?:stored message|dead letter)[^\n]* again`)
	strandedPattern = regexp.MustCompile(`nobody gets the messages(?: of (\w+))? that are left[^\n]* of topic "(\w+)"`)
)

func (c *careless) deploy(r *release) {
	prune := !c.chance(5)
	c.Logf("%v: %s as %q on host %d: %v %v", c.now, r.name, r.pin.id, r.host, r.files, r.groups)
	c.current, c.hosts[r.host] = r, r
	c.writeManifest(r, "")
	command := fmt.Sprint("apply -f tercet.yaml --prune=", prune)
	out, passed := c.applyManifest(command)
	if !passed {
		c.seen["refused"]++
		if forced, ok := c.applyManifest(command + " --force"); !ok || !strings.Contains(out, "REFUSED") {
			c.Fatal(out, forced)
		}
	}
	if c.audit(out) > 0 && passed {
		c.Fatal("a strict apply has repeated messages")
	}
	if !prune {
		return
	}
	needed := map[int]bool{r.host: true}
	for _, old := range c.releases {
		if strings.Contains(out, "note: "+cmp.Or(old.pin.id, "the unpinned deployment")+" still gets") {
			needed[old.host] = true
		}
	}
	maps.DeleteFunc(c.hosts, func(host int, _ *release) bool { return !needed[host] })
	c.shop.mu.Lock()
	c.shop.hosts = maps.Clone(c.hosts)
	c.shop.mu.Unlock()
	for _, x := range c.messages {
		pruned := x.from.id != "" && x.from.id != r.pin.id
		if x.topic == polledTopic && pruned && x.expiry > c.now && !strings.Contains(out, x.from.id+" waits for the consumers that poll") {
			c.Fatalf("apply omits the polling group of %s", x.from.id)
		}
	}
}

func (c *careless) rescue() {
	old := oneOf(c.month, c.releases[max(len(c.releases)-4, 0):]...)
	out, _ := c.try(oneOf(c.month, "subscription hand-over "+old.name, "parked redrive orders "+old.groups["orders"]+" --all"))
	c.audit(out)
}

// audit compares a command's output with what follows at once, and returns the number of repeats.
func (c *careless) audit(out string) int {
	c.Log(out)
	announced := 0
	for _, match := range repeatPattern.FindAllStringSubmatch(out, -1) {
		n, _ := strconv.Atoi(match[1])
		announced += n
	}
	for _, match := range strandedPattern.FindAllStringSubmatch(out, -1) {
		c.seen["stranded"]++
		for _, x := range c.messages {
			c.abandoned[x] = c.abandoned[x] || x.topic == match[2] && (match[1] == "" || match[1] == x.from.id)
		}
	}
	c.twice = c.twice || strings.Contains(out, "can run twice")
	repeats := c.advance(0)
	if repeats > announced {
		c.Fatalf("%d messages ran again, and the command announced %d", repeats, announced)
	}
	return repeats
}

// pass lets time pass without a command.
func (c *careless) pass(steps int) {
	if n := c.advance(time.Duration(steps) * step); n > 0 && !c.twice {
		c.Fatalf("%d messages ran twice without a warning", n)
	}
	all := call[wire.Subscriptions](c.month, "GET", "/v1/subscriptions?limit=1000", "").Subscriptions
	c.twice = c.twice && slices.ContainsFunc(all, func(s wire.Subscription) bool {
		return s.Topic == "orders" && s.ConsumerGroup != c.current.groups["orders"]
	})
}

// advance returns how many handlers have succeeded meanwhile with a message that was handled before.
func (c *careless) advance(by time.Duration) (repeats int) {
	call[wire.Advance](c.month, "POST", "/v1/clock/advance", fmt.Sprintf(`{"seconds":%d,"waitSeconds":24}`, by/time.Second))
	c.now += by
	c.shop.mu.Lock()
	defer c.shop.mu.Unlock()
	for n, x := range c.messages {
		runs := c.shop.runs[x.body(n)]
		if x.poison && len(runs) > 0 {
			runs = runs[1:]
		}
		if again := len(runs) - max(c.successes[x], 1); again > 0 {
			c.Logf("message %d of %q was run by %v", n, x.from.id, runs)
			repeats += again
		}
		c.successes[x] = len(runs)
	}
	c.seen["repeated"] += repeats
	return repeats
}
