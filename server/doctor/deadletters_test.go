package doctor

import (
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/server/wire"
)

func TestDeadLettersAreAWarning(t *testing.T) {
	f := facts(t, "", "")
	f.ParkedGroups = []wire.Group{
		{Topic: "a", Name: "kept", Parked: 1},
		{Topic: "b", Name: "app_S_28jobs_29_Sroute_Dts", Parked: 7, ParkedExpiresAt: "2027-01-15T09:00:00.000Z"},
	}
	got := slices.DeleteFunc(withTopics(f, Diagnose(f)), func(f Finding) bool { return f.Status != Warning })
	const urgent = `group "app/(jobs)/route.ts" of topic "b" has 7 dead letters; the first is deleted in 60 minutes, at 2027-01-15T09:00:00Z`
	if len(got) != 2 || got[0].Message != urgent || got[0].Group != "app_S_28jobs_29_Sroute_Dts" ||
		!strings.Contains(got[0].Fix, "`tercet parked redrive b 'app/(jobs)/route.ts' --all`") || !strings.HasSuffix(got[1].Message, "1 dead letter") {
		t.Errorf("%+v", got)
	}
}
