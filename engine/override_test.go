package engine

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

func describeSettings(s proto.GroupSettings) string {
	return fmt.Sprint(s.MaxDeliveries, s.Park == settings.On, s.MaxConcurrency, s.ExcludeDeployments)
}

func TestOverrideLeavesOwnSettings(t *testing.T) {
	l := openBacklog(t, feature.Level4, Options{}, proto.GroupSettings{MaxDeliveries: 5, Park: settings.On, ExcludeDeployments: []string{"own"}})
	asked := &proto.GroupSettings{MaxDeliveries: 3, Park: settings.On, ExcludeDeployments: []string{"x"}}
	l.do(&proto.GroupOverride{Topic: "t", Group: "g", Revision: 10, Settings: asked, Merged: asked})
	l.do(&proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{MaxDeliveries: 7, MaxConcurrency: 2}, Only: proto.OnlyMaxDeliveries | proto.OnlyMaxConcurrency})
	l.restart()
	want(t, "effective", describeSettings(l.info().Settings), "3 true 2 [own x]")
	want(t, "own", describeSettings(l.info().Layers.Own), "7 true 2 [own]")
	listed := func() int {
		a, _ := l.e.Query(proto.Query{Kind: proto.QueryOverriddenGroups, Max: 10})
		return len(a.Groups)
	}
	want(t, "groups with an override", listed(), 1)

	l.do(&proto.GroupOverride{Topic: "t", Group: "g", Revision: 12})
	l.do(&proto.GroupOverride{Topic: "t", Group: "g", Revision: 11, Settings: asked})
	want(t, "after the removal and a stale command", describeSettings(l.info().Settings), "7 true 2 [own]")
	want(t, "groups with an override", listed(), 0)
}

func TestOverrideIsSeparatedAfterAnUpgrade(t *testing.T) {
	l := openBacklog(t, feature.Level3, Options{}, proto.GroupSettings{MaxDeliveries: 3, MaxConcurrency: 2, InitialDelay: time.Minute, StartDelay: time.Minute, ExcludeDeployments: []string{"own", "x"}})
	asked := &proto.GroupSettings{MaxDeliveries: 3, InitialDelay: time.Minute, ExcludeDeployments: []string{"x"}}
	override := &proto.GroupOverride{Topic: "t", Group: "g", Settings: asked, Merged: asked}
	want(t, "below level 4", l.do(override).Code, errs.BadRequest)
	l.do(&proto.Level{Level: feature.Level4})
	l.restart()
	before := fmt.Sprint(l.info().Settings)
	l.do(override)
	want(t, "effective", fmt.Sprint(l.info().Settings), before)
	l.do(&proto.GroupOverride{Topic: "t", Group: "g"})
	want(t, "own", fmt.Sprint(l.info().Settings), fmt.Sprint(proto.GroupSettings{MaxConcurrency: 2, ExcludeDeployments: []string{"own"}}))
}

// The leader may remove a new subscription's override as an orphan just before the subscription is stored. The lane that puts it back
// must not deliver before the initial delay.
func TestFirstOverrideStartsItsDelay(t *testing.T) {
	l := openBacklog(t, feature.Level4, Options{}, proto.GroupSettings{})
	override := &proto.GroupOverride{Topic: "t", Group: "g", Settings: &proto.GroupSettings{InitialDelay: time.Minute}}
	l.do(override)
	start := l.now.Cluster + time.Minute.Milliseconds()
	want(t, "the start of deliveries", l.info().Settings.NotBefore, start)
	l.pass(time.Second)
	l.do(override)
	want(t, "after the same override again", l.info().Settings.NotBefore, start)
}
