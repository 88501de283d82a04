package schedule

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
)

func at(text string) time.Time {
	t, err := time.Parse(time.RFC3339, text)
	if err != nil {
		panic(err)
	}
	return t
}

func mustCalendar(t testing.TB, expression, zone string) *calendar {
	t.Helper()
	c, err := parseCalendar(expression, zone)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestNext(t *testing.T) {
	for _, c := range []struct{ name, cron, zone, times string }{ // times holds the start, then the ticks
		{"weekly", "0 9 * * MON", "Europe/Berlin", "2026-03-22T00:00:00Z 2026-03-23T09:00:00+01:00 2026-03-30T09:00:00+02:00"},
		{"gap", "30 2 * * *", "Europe/Berlin", "2026-03-28T02:30:00+01:00 2026-03-29T03:00:00+02:00 2026-03-30T02:30:00+02:00"},
		{"repeat", "30 2 * * *", "Europe/Berlin", "2026-10-24T02:30:00+02:00 2026-10-25T02:30:00+02:00 2026-10-26T02:30:00+01:00"},
		{"from inside the repeat", "30 2 * * *", "Europe/Berlin", "2026-10-25T02:10:00+01:00 2026-10-26T02:30:00+01:00"},
		{"gap merges ticks", "0,30 2,3 * * *", "Europe/Berlin", "2026-03-29T00:00:00+01:00 2026-03-29T03:00:00+02:00 2026-03-29T03:30:00+02:00"},
		{"hourly in a gap", "30 * * * *", "Europe/Berlin", "2026-03-29T01:30:00+01:00 2026-03-29T03:30:00+02:00"},
		{"hourly in a repeat", "30 * * * *", "Europe/Berlin", "2026-10-25T01:30:00+02:00 2026-10-25T02:30:00+02:00 2026-10-25T02:30:00+01:00 2026-10-25T03:30:00+01:00"},
		{"gap of half an hour", "15 2 * * *", "Australia/Lord_Howe", "2023-09-30T02:15:00+10:30 2023-10-01T02:30:00+11:00 2023-10-02T02:15:00+11:00"},
		{"gap at midnight", "@daily", "America/Sao_Paulo", "2018-11-03T00:00:00-03:00 2018-11-04T01:00:00-02:00 2018-11-05T00:00:00-02:00"},
		{"gap of a day", "0 9 * * *", "Pacific/Apia", "2011-12-29T09:00:00-10:00 2011-12-31T00:00:00+14:00 2011-12-31T09:00:00+14:00"},
		{"end of a leap year", "0 12 * * *", "Europe/Berlin", "2040-12-30T12:00:00+01:00 2040-12-31T12:00:00+01:00 2041-01-01T12:00:00+01:00"},
		{"leap day", "0 0 29 2 *", "UTC", "2096-03-01T00:00:00Z 2104-02-29T00:00:00Z"},
		{"fifth Monday of February", "0 0 * 2 MON#5", "UTC", "2072-03-01T00:00:00Z 2112-02-29T00:00:00Z"},
		{"either day field", "0 0 13 * fri", "UTC", "2026-01-08T00:00:00Z 2026-01-09T00:00:00Z 2026-01-13T00:00:00Z 2026-01-16T00:00:00Z"},
		{"Sunday is 7", "0 0 * * 7", "UTC", "2026-01-01T00:00:00Z 2026-01-04T00:00:00Z"},
		// Stored schedules must keep their meaning when go-cron changes its own.
		{"step across Sunday", "0 0 * * 5-1/2", "UTC", "2026-01-01T00:00:00Z 2026-01-02T00:00:00Z 2026-01-04T00:00:00Z 2026-01-05T00:00:00Z 2026-01-09T00:00:00Z"},
		{"last day", "0 18 L * *", "UTC", "2026-02-01T00:00:00Z 2026-02-28T18:00:00Z 2026-03-31T18:00:00Z"},
		{"nearest weekday", "0 0 15W * *", "UTC", "2026-02-01T00:00:00Z 2026-02-16T00:00:00Z"},
		{"last Friday", "0 0 * * FRI#L", "UTC", "2026-02-01T00:00:00Z 2026-02-27T00:00:00Z"},
		{"steps", "*/20 9-17/8 * * *", "Asia/Kathmandu", "2026-01-01T09:39:59.9+05:45 2026-01-01T09:40:00+05:45 2026-01-01T17:00:00+05:45"},
	} {
		calendar, times := mustCalendar(t, c.cron, c.zone), strings.Fields(c.times)
		for i, want := range times[1:] {
			if got := calendar.format(calendar.next(at(times[i]))); got != want {
				t.Errorf("%s: after %s comes %s, want %s", c.name, times[i], got, want)
			}
		}
	}
}

// TestNextAgainstAClock compares the calendar with a model that watches the zone's clock minute by minute around a change of offset.
func TestNextAgainstAClock(t *testing.T) {
	random := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	zones := []string{"Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "America/Santiago", "America/Havana", "Antarctica/Troll", "Pacific/Chatham", "America/Nuuk"}
	for range 200 {
		minutes, hours := []int{random.IntN(60), 15 * random.IntN(4)}, []int{random.IntN(4), (22 + random.IntN(6)) % 24}
		hourField, hourly := fmt.Sprintf("%d,%d", hours[0], hours[1]), random.IntN(4) == 0
		if hourly {
			hourField = "*"
		}
		expression := fmt.Sprintf("%d,%d %s * * *", minutes[0], minutes[1], hourField)
		c := mustCalendar(t, expression, zones[random.IntN(len(zones))])
		matches := func(civil time.Time) bool {
			return slices.Contains(minutes, civil.Minute()) && (hourly || slices.Contains(hours, civil.Hour()))
		}
		civil := func(t time.Time) time.Time {
			_, offset := t.In(c.zone).Zone()
			return t.UTC().Add(time.Duration(offset) * time.Second)
		}
		_, change := time.Date(2024+random.IntN(40), time.Month(1+random.IntN(8)), 1, 0, 0, 0, 0, c.zone).ZoneBounds()
		start := change.Add(-30 * time.Hour)
		var ticks []time.Time
		highest := civil(start)
		for now := start.Add(time.Minute); now.Before(change.Add(30 * time.Hour)); now = now.Add(time.Minute) {
			fires := hourly && matches(civil(now))
			for ; !hourly && highest.Before(civil(now)); highest = highest.Add(time.Minute) {
				fires = fires || matches(highest.Add(time.Minute))
			}
			if fires {
				ticks = append(ticks, now)
			}
		}
		for _, want := range ticks {
			between := start.Add(time.Duration(random.Int64N(int64(want.Sub(start)))))
			for _, from := range []time.Time{start, between} {
				if got := c.next(from); !got.Equal(want) {
					t.Fatalf("%q in %s: after %s comes %s, want %s", expression, c.zone, c.format(from), c.format(got), c.format(want))
				}
			}
			start = want
		}
	}
}

func TestErrorsNameTheField(t *testing.T) {
	for expression, field := range map[string]string{
		"60 * * * *": "minute field", "*/0 * * * *": "minute field", "*/90 * * * *": "minute field", ", * * * *": "minute field", "1,,2 * * * *": "minute field",
		"0 24 * * *": "hour field", "0 9am * * *": "hour field", "0 0 32 * *": "day-of-month field", "0 0 0 * *": "day-of-month field",
		"0 0 * 13 *": "month field", "0 0 * MON *": "month field", "0 0 * * 8": "day-of-week field", "0 0 * * MONDAY": "day-of-week field",
		"": "5 fields", "0 9 * *": "5 fields", "0 0 9 * * MON": "5 fields", "@every 5m": "@hourly", "@reboot": "@hourly", "CRON_TZ=UTC 0 9 * * *": "timezone",
	} {
		if _, err := parseCalendar(expression, "UTC"); err == nil || !strings.Contains(err.Error(), " "+field) {
			t.Errorf("%q: %v, want an error about the %s", expression, err, field)
		}
	}
	for _, zone := range []string{"", "Local", "localtime", "Europe", "Europe/Nowhere", "../UTC", "posix/UTC", "+02:00", "Europe//Berlin"} {
		if _, err := parseCalendar("@daily", zone); err == nil || !strings.HasPrefix(err.Error(), "timezone") {
			t.Errorf("zone %q: %v", zone, err)
		}
	}
}

func FuzzCron(f *testing.F) {
	for _, seed := range []string{"0 9 * * MON", "*/5 22-2 L,15W JAN-MAR/2 FRI#3", "@daily", "0 0 30 2 *", "? ? ? ? ?", "1-/ H - , #"} {
		f.Add(seed, uint32(1_800_000_000))
	}
	f.Fuzz(func(t *testing.T, expression string, seconds uint32) {
		c, err := parseCalendar(expression, "America/Santiago")
		if err != nil {
			return
		}
		from := time.Unix(int64(seconds), 0)
		if next := c.next(from); !next.IsZero() && (!next.After(from) || !c.next(next.Add(-time.Second)).Equal(next)) {
			t.Fatalf("after %s comes %s", from, next)
		}
	})
}

func TestPending(t *testing.T) {
	const cursor = "2030-01-01T00:00:00Z"
	for _, c := range []struct{ missed, cron, now, want string }{
		{wire.MissedOnce, "@hourly", "2030-01-01T00:59:59Z", "2030-01-01T01:00:00Z"},
		{wire.MissedOnce, "@hourly", "2029-06-01T00:00:00Z", "2030-01-01T01:00:00Z"}, // the clock went back
		{wire.MissedOnce, "@hourly", "2030-01-01T05:00:00Z", "2030-01-01T05:00:00Z"},
		{wire.MissedOnce, "@hourly", "2030-01-01T05:59:59Z", "2030-01-01T05:00:00Z"},
		{wire.MissedOnce, "* * * * *", "2030-01-01T00:02:00Z", "2030-01-01T00:02:00Z"},
		{wire.MissedOnce, "* * * * *", "2130-01-01T00:00:30Z", "2130-01-01T00:00:00Z"},
		{wire.MissedOnce, "* * * JAN *", "2040-12-01T00:00:00Z", "2040-01-31T23:59:00Z"},
		{wire.MissedAll, "@hourly", "2030-01-01T05:30:00Z", "2030-01-01T01:00:00Z"},
		{wire.MissedAll, "@yearly", "2130-06-01T00:00:00Z", "2031-01-01T00:00:00Z"},
		{wire.MissedAll, "* * * * *", "2030-01-01T16:40:00Z", "2030-01-01T00:01:00Z"}, // 1,000 ticks
		{wire.MissedAll, "* * * * *", "2030-01-01T16:41:00Z", "2030-01-01T00:02:00Z"},
		{wire.MissedAll, "* * * * *", "2130-01-01T16:40:00Z", "2130-01-01T00:01:00Z"},
		{wire.MissedSkip, "@hourly", "2030-01-01T05:00:59Z", "2030-01-01T05:00:00Z"},
		{wire.MissedSkip, "@hourly", "2030-01-01T05:01:00Z", "2030-01-01T06:00:00Z"},
	} {
		r := record{Missed: c.missed, Cursor: at(cursor)}
		if got := formatUTC(r.pending(mustCalendar(t, c.cron, "UTC"), at(c.now))); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}
