package routefile

import "testing"

func TestLabel(t *testing.T) {
	for _, file := range []string{"app/api/queues/a-b/route.ts", "app/(jobs)/[id]/route.tsx", "api/a_S b.mjs", "api/é.js", "server.js"} {
		if got := Label(Group(file)); got != file {
			t.Errorf("the group of %q is shown as %q", file, got)
		}
	}
	for _, group := range []string{"", "billing", "my_Service_Dev", "a_b_Dts", "_41_Dts", "a/b_Dts", Group("api/\x1b.ts"), Group("api/日.ts")} {
		if got := Label(group); got != group {
			t.Errorf("%q is shown as %q", group, got)
		}
	}
}

func FuzzLabelNamesItsGroup(f *testing.F) {
	f.Add("app_S_28a_29__b_Sroute_Dts")
	f.Fuzz(func(t *testing.T, group string) {
		if label := Label(group); label != group && (!Is(label) || Group(label) != group) {
			t.Errorf("%q is shown as %q", group, label)
		}
	})
}
