//go:build integration && !portable

package frameworks

import (
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/test/harness"
)

var resqueConnection = framework{name: "Resque's connection", commands: func(tb testing.TB, _ int) (_, _ []string) {
	return roles(current(tb, "ruby", "sidekiq/resque_connection.rb")...)
}}

// forRecipes runs a test with the recipes of examples/sentinel, in two groups, because some use the same keys.
func forRecipes(t *testing.T, test func(t *testing.T, recipes []framework)) {
	groups := map[bool][]framework{}
	for _, f := range slices.Concat(frameworks, []framework{huey, djangoRQ, resqueConnection}) {
		shares := f.name == "Sidekiq6" || f.name == "django-rq"
		groups[shares] = append(groups[shares], f)
	}
	t.Run("first", func(t *testing.T) { test(t, groups[false]) })
	t.Run("second", func(t *testing.T) { test(t, groups[true]) })
}

// TestRecipesOnTheProductionCluster follows the manual from the five commands to the jobs. Every job must run, and jobs must flow
// while a node is silent, frozen or dead. It logs the pauses that the manual shows.
func TestRecipesOnTheProductionCluster(t *testing.T) {
	forRecipes(t, func(t *testing.T, recipes []framework) {
		p := startProduction(t)
		all := startLedgers(t, p.confine(recipes), p.prepare())
		survive := func(fault string, inject func(*host) (heal func()), victim *host) map[string][]string {
			failures := p.survive(all, fault, inject, victim)
			all.checkPauses(fault, pauseMax)
			return failures
		}
		survive("silent leader", p.silence, p.byRole()[0])
		survive("frozen leader", p.freeze, p.byRole()[0])
		for name, signs := range survive("silent follower", p.silence, p.byRole()[1]) {
			t.Errorf("%s did not outlast the zone timeout: %q", name, signs)
		}
		if report := p.run("tercet doctor --context prod || true"); !strings.Contains(report, "quorum") || strings.Contains(report, "workers of") {
			t.Errorf("the manual's patterns must cover all pops:\n%s", report)
		}
		all.survive("killed leader", p.byRole()[0].Kill)
		all.checkPauses("killed leader", pauseMax)
		all.settle()
	})
}

// TestRecipesThroughAPartition needs the harness's network, so its cluster only has the same TLS and login as that for production.
func TestRecipesThroughAPartition(t *testing.T) {
	forRecipes(t, func(t *testing.T, recipes []framework) {
		network, certificates := harness.NewNetwork(t), harness.NewCertificates(t, t.TempDir())
		c := network.NewCluster("", harness.Options{TLS: certificates})
		for _, n := range c.Nodes {
			network.Start(n)
		}
		c.WaitInSync(c.Zones()...)
		followers, leader := c.Followers()
		for _, command := range [][]string{
			{"CONFIG", "SET", "at-least-once-pops", redissonQueue}, {"ACL", "SETUSER", "default", ">SECRET"},
		} {
			awaitText(t, "OK", func() string {
				return ask(leader.Valkey, append([]string{"--tls", "--cacert", certificates.CA}, command...)...)
			})
		}
		all := startLedgers(t, recipes, []string{
			"VALKEY_NODES=" + leader.Valkey + "," + followers[0].Valkey + "," + followers[1].Valkey,
			"VALKEY_PASSWORD=SECRET", "VALKEY_CA=" + certificates.CA,
		})
		all.survive("leader cut off", func() { network.Partition(func(a, _ *harness.Node) bool { return a == leader }) })
		all.checkPauses("leader cut off", cutOffPauseMax)
		all.settle()
	})
}
