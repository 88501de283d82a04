package settings

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
)

const (
	secondsPerDay = 24 * 60 * 60
	// rateMax is a million a second, and burstMax a million deliveries. The engine's arithmetic relies on both bounds.
	rateMax  = 1_000_000 * secondsPerDay
	burstMax = 1_000_000

	rateForm = "a whole number per second, minute, hour or day, such as 100/s, 10/m, 5/h, 1/d or 100/10s, up to 1000000/s"
)

// Rate is a number of events per unit of time, written like 100/s. Its value is the number per day, so all units are exact and comparable.
var Rate = &Type{JSON: "string", Syntax: "n/unit", Description: rateForm, Parse: parseRate, Format: formatRate}

var errRate = errors.New("want " + rateForm + ", or 0 for no limit")

// rateUnits lists the units, shortest first, with how many of each a day has.
var rateUnits = []struct {
	names  []string
	perDay uint64
}{
	{[]string{"s", "sec", "secs", "second", "seconds"}, secondsPerDay},
	{[]string{"m", "min", "mins", "minute", "minutes"}, 24 * 60},
	{[]string{"h", "hr", "hrs", "hour", "hours"}, 24},
	{[]string{"d", "day", "days"}, 1},
}

// ratePattern matches a count, an optional number of units, and the unit. The digits are bounded so
// that nothing overflows.
var ratePattern = regexp.MustCompile(`^ *0*([1-9]\d{0,11}) */ *([1-9]\d{0,8})? *([a-z]+) *$`)

// parseRate rejects 0/s, which could mean either no limit or no deliveries.
func parseRate(text string) (uint64, error) {
	m := ratePattern.FindStringSubmatch(text)
	for _, unit := range rateUnits {
		if m == nil || !slices.Contains(unit.names, m[3]) {
			continue
		}
		count, _ := strconv.ParseUint(m[1], 10, 64)
		units, _ := strconv.ParseUint(cmp.Or(m[2], "1"), 10, 64)
		switch perDay := count * unit.perDay / units; {
		case perDay > rateMax:
		case perDay*units != count*unit.perDay:
			return 0, fmt.Errorf("%s is not a whole number per day; write %s", text, formatRate(max(perDay, 1)))
		default:
			return perDay, nil
		}
	}
	return 0, errRate
}

// formatRate uses the shortest unit that gives a whole number.
func formatRate(perDay uint64) string {
	i := 0
	for perDay%rateUnits[i].perDay != 0 {
		i++
	}
	return strconv.FormatUint(perDay/rateUnits[i].perDay, 10) + "/" + rateUnits[i].names[0]
}

// DefaultBurst returns the burst of a rate that has none: what the rate allows in 30 ms, rounded up.
// A bucket must hold what accrues while a consumer waits for a commit, or the rate is not reached.
// A larger one lets a second exceed the rate by more: 30 ms is 3 %.
func DefaultBurst(perDay uint64) uint64 {
	const periodsPerDay = secondsPerDay * 1000 / 30
	return (perDay + periodsPerDay - 1) / periodsPerDay
}
