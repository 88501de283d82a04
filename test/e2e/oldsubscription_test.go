package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// Release 0.1.0 wrote a subscription's settings into its group's own. They must become an override without a
// finalize, or they would outlast the subscription.
func TestSettingsOfAnOldSubscriptionEndWithIt(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	n := harness.Start(t, harness.Options{Nodes: 1, Binary: harness.BinaryOfRelease(t, "0.1.0")}).Nodes[0]
	cl := client(t, n)
	do := func(method, path, body string, out any) {
		t.Helper()
		a := cl.Do(t.Context(), method, path, map[string]string{"Content-Type": wire.MediaJSON}, strings.NewReader(body))
		if a.Status/100 != 2 || out != nil && json.Unmarshal(a.Body, out) != nil {
			t.Fatalf("%s %s: %v", method, path, a)
		}
	}
	const group = "/v1/topics/t/groups/g"
	var s wire.Subscription
	do("PUT", group, `{"settings":{"maxConcurrency":9}}`, nil)
	do("POST", "/v1/subscriptions", `{"topic":"t","consumerGroup":"g","url":"https://app.invalid/","maxDeliveries":3}`, &s)
	n.Kill()
	n.Binary = harness.Binary(t)
	n.Start()
	n.WaitReady()

	var g wire.Group
	harness.Until(t, 30*time.Second, "the override", func() error {
		do("GET", group+"?rates=false", "", &g)
		if g.OwnSettings == nil || g.OwnSettings.MaxDeliveries != 0 || g.Settings.MaxDeliveries != 3 {
			return fmt.Errorf("%+v", g)
		}
		return nil
	})
	do("DELETE", "/v1/subscriptions/"+s.ID, "", nil)
	g = wire.Group{}
	do("GET", group+"?rates=false", "", &g)
	if g.Settings.MaxDeliveries != 0 || g.Settings.MaxConcurrency != 9 {
		t.Errorf("without the subscription, the group has %+v", g.Settings)
	}
}
