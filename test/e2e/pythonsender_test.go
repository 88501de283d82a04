package e2e

import (
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

func TestPythonAtTheGateway(t *testing.T) {
	testenv.Integration(t)
	p := newPythonWorker(t)
	gateway := startGateway(t, startRedis(t))
	p.at("http://" + gateway.addr).unittest("test_batches.Shared test_lifecycle.Stopping")
}

func TestPythonAcrossCells(t *testing.T) {
	testenv.Integration(t)
	p := newPythonWorker(t)
	p = p.at(startCells(t, newClusters(t, 2, harness.Options{Nodes: 1})...).cells[0].Leader().URL())
	p.run("for topic in shared keyed; do tercet topic create $topic; tercet topic spread $topic; done")
	p.unittest("test_batches.Shared test_batches.Keys")
}

func TestPythonAtANeighbourRegion(t *testing.T) {
	testenv.Integration(t)
	p := newPythonWorker(t)
	home, away := startRegions(t)
	awaitNeighbour(t, apiOf(t, "iad1", away.Nodes...), "the policy", func(n wire.Neighbour) bool { return n.Residency != "" })
	for _, n := range home.Nodes {
		n.Kill()
	}
	p.at(away.Leader().URL() + "/regions/iad1").unittest("test_batches.Deferred")
}

func TestPythonWithLimits(t *testing.T) {
	testenv.Integration(t)
	p := newPythonWorker(t).atNewNode()
	token := p.run("tercet topic create full --depth-max 37 >/dev/null", "tercet group create full g >/dev/null",
		"export TERCET_TOKEN=$(tercet token create root --scope admin,publish,receive --allow-open-valkey 2>/dev/null)",
		"tercet token create shop --scope publish,receive --bytes-per-day 800000 2>/dev/null")
	p.with("TERCET_TOKEN=" + token).unittest("test_batches.Limits")
}
