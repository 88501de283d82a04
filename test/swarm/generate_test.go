package swarm

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/test/harness"
)

const (
	applications = 16
	rounds       = 14
)

// thresholds are the sizes at which a payload takes another path. From the first it stays in the
// log's segment instead of being copied to a pack.
var thresholds = []int{16 << 10, limits.PartBytes, limits.EntryBytesTarget, limits.MessageBytesMax,
	limits.BatchBytesMax, limits.EntryBytesMax}

var settingTables = map[string]settings.Table{
	"@topic": settings.Topics, "@group": settings.Groups, "@subscription": settings.Subscriptions(),
}

// parkOff is the argument for park: false.
const parkOff = "2"

type parameter struct {
	name     string
	values   []string
	optional bool
}

// parameters expands the action's row: see actions.
func (a *action) parameters() (all []parameter) {
	common := " [race=||1|5|20|100|300]"
	if a.app != nil {
		common = " via=0|1|2|3|4|5|6|7|8|9|10|11"
	}
	if a.changes {
		common += " traffic=|||0|1|2|3|4|5|6|7|8"
	}
	for word := range strings.FieldsSeq(a.params + common) {
		name, values, _ := strings.Cut(strings.Trim(word, "[]"), "=")
		for _, s := range settingTables[name] {
			all = append(all, parameter{s.Name, settingValues(s), true})
		}
		if values == "@size" {
			values = "100"
			for i, size := range thresholds { // the smaller, the more often
				values += strings.Repeat(fmt.Sprintf("|1000|%d|%d", size-300, size+1), max(1, 4>>i))
			}
		}
		if values != "" {
			all = append(all, parameter{name, strings.Split(values, "|"), word[0] == '['})
		}
	}
	return all
}

// settingValues returns values that a short scenario can reach. 0 restores the default.
func settingValues(s *settings.Setting) []string {
	switch s.Type {
	case settings.Bool, settings.TopicName:
		return []string{"0", "1", "1", "1"}
	case settings.Optional:
		return []string{"0", "1", "1", parkOff}
	case settings.Deployment, settings.Deployments:
		return []string{"0", "blue"}
	}
	numbers := map[*settings.Type][]uint64{
		settings.Seconds: {60, 600, 3600}, settings.Bytes: {1 << 10, 1 << 20}, settings.Rate: {24, 24 * 60, 10 * 86400},
	}[s.Type]
	if numbers == nil {
		numbers = []uint64{1, 2, 2, 5, 30}
	}
	values := []string{"0"}
	for _, n := range numbers {
		values = append(values, fmt.Sprint(s.JSON(settings.Value{N: min(max(n, s.Min), s.Max)})))
	}
	return values
}

func pick[T any](rng *rand.Rand, from []T) T { return from[rng.IntN(len(from))] }

// A profile is a random subset of the actions, their optional arguments and their values, with each
// action as often as its weight. Leaving features out lets the others meet more often, and keeps one
// such as purge from hiding the effects of the rest.
type profile []choice

type choice struct {
	action *action
	params []parameter
}

func newProfile(rng *rand.Rand, shape string, app bool) (p profile) {
	// An argument such as deployment is on or off for all actions.
	enabled := map[string]bool{"race": true}
	for _, a := range actions {
		if (a.app != nil) != app || !a.fits(shape) || !a.always && rng.IntN(5) >= 2 {
			continue
		}
		c := choice{action: a}
		for _, param := range a.parameters() {
			if _, drawn := enabled[param.name]; !drawn {
				enabled[param.name] = rng.IntN(3) == 0 && (shape != "gateway" || !slices.Contains(gatewayLacks, param.name))
			}
			if shape == "upgrade" && param.name == "park" { // the release has no third state
				param.values = []string{"1"}
			}
			if !param.optional || enabled[param.name] {
				v := param.values
				rng.Shuffle(len(v), func(i, j int) { v[i], v[j] = v[j], v[i] })
				param.values = v[:1+len(v)/2]
				c.params = append(c.params, param)
			}
		}
		p = append(p, slices.Repeat(profile{c}, max(1, a.weight))...)
	}
	return p
}

func (p profile) only(keep func(*action) bool) profile {
	return slices.DeleteFunc(slices.Clone(p), func(c choice) bool { return !keep(c.action) })
}

func (p profile) draw(rng *rand.Rand) step {
	c := pick(rng, p)
	s := step{c.action.name, args{}}
	for _, param := range c.params {
		if value := pick(rng, param.values); value != "" && (!param.optional || rng.IntN(4) > 0) {
			s.args[param.name] = value
		}
	}
	return s
}

// generate returns a seed's scenario. The seed also chooses the shape if that is empty.
func generate(seed uint64, shape string) scenario {
	rng := harness.Rand(seed, "scenario")
	s := scenario{shape: cmp.Or(shape, slices.Sorted(maps.Keys(shapes))[seed%uint64(len(shapes))])}
	s.pauses = fmt.Sprint(seed)
	operator := newProfile(rng, s.shape, false)
	add := func(topic int, from profile) {
		if len(from) == 0 {
			return
		}
		next := from.draw(rng)
		next.args["topic"] = fmt.Sprint("t", topic)
		s.steps = append(s.steps, next)
	}
	if s.shape == "gateway" {
		s.steps = append(s.steps, operator.only(func(a *action) bool { return a.name == "configure-gateways" }).draw(rng))
	}
	var apps []profile
	for i := range applications {
		apps = append(apps, newProfile(rng, s.shape, true))
		// Most topics are set up before they are used.
		for _, setup := range actions {
			if setup.always && setup.changes && setup.fits(s.shape) && rng.IntN(4) > 0 {
				add(i, apps[i].only(func(a *action) bool { return a == setup }))
			}
		}
	}
	struck := false
	for range rounds {
		next := operator.draw(rng)
		sudden := findAction(next.action).sudden
		for i, app := range apps {
			// Many changes are under way when an accident happens, or begin before it is noticed.
			if (struck || sudden && next.has("race")) && rng.IntN(3) > 0 {
				add(i, app.only(func(a *action) bool { return a.changes }))
			}
			for range rng.IntN(5) {
				add(i, app)
			}
		}
		s.steps, struck = append(s.steps, next), sudden
	}
	return s
}

// coverage counts what a campaign has generated. A feature is a shape, an action or an optional
// argument. Two features are a pair if one topic has met both.
type coverage struct {
	mu               sync.Mutex
	scenarios, steps int
	features         map[string]bool
	pairs            map[[2]string]bool
}

func (c *coverage) add(s scenario) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.scenarios == 0 {
		c.features, c.pairs = map[string]bool{}, map[[2]string]bool{}
	}
	c.scenarios++
	c.steps += len(s.steps)
	byTopic := map[string][]string{"": {s.shape}}
	for _, step := range s.steps {
		topic := step.args["topic"]
		byTopic[topic] = append(byTopic[topic], step.action)
		for _, p := range findAction(step.action).parameters() {
			if p.optional && step.has(p.name) {
				byTopic[topic] = append(byTopic[topic], p.name+"=")
			}
		}
	}
	for _, own := range byTopic {
		met := slices.Compact(slices.Sorted(slices.Values(slices.Concat(own, byTopic[""]))))
		for i, a := range met {
			c.features[a] = true
			for _, b := range met[:i] {
				c.pairs[[2]string{b, a}] = true
			}
		}
	}
}

func (c *coverage) String() string {
	return fmt.Sprintf("%d scenarios, %d steps, %d features, %d pairs of features",
		c.scenarios, c.steps, len(c.features), len(c.pairs))
}
