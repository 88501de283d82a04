package schedule

import (
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/server/wire"
)

var cronWarnings = map[string]string{
	"0 12 ? * 2": "write MON or TUE", "0 12 ? * 2-6": "write MON-FRI or TUE-SAT", "0 12 ? * 6#3": "write FRI#3 or SAT#3",
	"0 0 */2 * MON": `"0 0 1-31/2 * MON"`, "0 0 13 * */2": "Vixie", "0 0 * * FRI-TUE/2": "Sunday twice",
	"0 0 * * 9-1": "outside 0-7", "0 24-3 * * *": "outside 0-23", "0 0 25-0 * *": "outside 1-31", "*-5 * * * *": "read as *",
	"0 12 ? * MON#2": "", "0 12 * * 2": "", "0 0 1-31/2 * MON": "", "0 0 */2 * ?": "", "0 22-2 L-2 NOV-FEB FRI-MON": "", "@daily": "",
}

func TestAmbiguousExpressionGetsAWarning(t *testing.T) {
	for cron, want := range cronWarnings {
		mustCalendar(t, cron, "UTC")
		if got := strings.Join(warningsOf(&wire.ScheduleSpec{Cron: cron}), "\n"); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%s: %q, want %q", cron, got, want)
		}
	}
}

func TestErrorForAWholeCycleShowsTheExpression(t *testing.T) {
	for cron, want := range map[string]string{
		"0 */24 * * *": "0 0 * * *", "*/60 * * * *": "0 * * * *", "*/120 * * * *": "0 */2 * * *", "0 0 1 */12 *": "0 0 1 1 *",
	} {
		if _, err := parseCron(cron); err == nil || !strings.HasSuffix(err.Error(), strconv.Quote(want)) {
			t.Errorf("%s: %v, want %s", cron, err, want)
		}
	}
}

func FuzzWarningsNameTheirField(f *testing.F) {
	for cron := range cronWarnings {
		f.Add(cron, "{")
	}
	f.Fuzz(func(t *testing.T, cron, body string) {
		for _, w := range warningsOf(&wire.ScheduleSpec{Cron: cron, Body: &body}) {
			if !strings.HasPrefix(w, "cron: ") && !strings.HasPrefix(w, "body ") {
				t.Error(w)
			}
		}
	})
}
