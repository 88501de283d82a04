package e2e

import (
	"fmt"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

func TestSDKReceivesLargeBatches(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	harness.InstallPackages(t, "sdk")
	certificates := harness.NewCertificates(t, t.TempDir())
	plain := harness.Start(t, harness.Options{Nodes: 1})
	secure := harness.Start(t, harness.Options{Nodes: 1, TLS: certificates})
	gateway := startGateway(t, startRedis(t))
	nodes := fmt.Sprintf("TERCET_NODES=node=%s,TLS=%s,gateway=http://%s", plain.Leader().URL(), secure.Leader().URL(), gateway.addr)
	runNode(t, "batches.test.mjs", 3, nodes, "NODE_EXTRA_CA_CERTS="+certificates.CA)
	gateway.stop()
}

func TestGeneratedClientsSendReceiveAndAcknowledge(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	harness.InstallPackages(t, "sdk")
	runNode(t, "generated.test.mjs", 2, sdkNodes(harness.Start(t, harness.Options{Nodes: 1}).Leader()))
}
