package schedule

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
	_ "time/tzdata" // for hosts and images without a time zone database

	cron "github.com/netresearch/go-cron"
)

const (
	// cronBytesMax bounds a cron expression.
	cronBytesMax = 512
	// searchYears bounds the search for the next tick. The rarest date, a given weekday on 29 February, recurs within 40 years.
	searchYears = 41
	// everyHour is the library's bit set of an hour field that matches all hours.
	everyHour = 1<<24 - 1
)

// parser reads five fields. A day matches if either day field does, unless one of them is *.
var parser = cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.DowOrDom | cron.Extended).WithMaxSearchYears(searchYears)

var macros = map[string]string{
	"@hourly": "0 * * * *", "@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@weekly": "0 0 * * SUN", "@monthly": "0 0 1 * *",
	"@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *",
}

var cronFields = [...]struct {
	name, values string
	first, last  int
}{
	{"minute", "0-59", 0, 59}, {"hour", "0-23", 0, 23}, {"day-of-month", "1-31", 1, 31},
	{"month", "1-12 or JAN-DEC", 1, 12}, {"day-of-week", "0-7 or SUN-SAT", 0, 7},
}

// The indexes of cronFields.
const (
	minuteField = iota
	hourField
	dayField
	monthField
	weekdayField
)

// A calendar computes the ticks of a cron expression in a time zone.
//
// The library matches civil times, which it is given as UTC. The calendar maps them to instants, because the library matches a repeated
// civil time twice and handles only gaps of one hour.
type calendar struct {
	spec *cron.SpecSchedule
	zone *time.Location
	// except lists spans that have no ticks.
	except []span
}

// parseCalendar returns an error that names the wrong field.
func parseCalendar(expression, timezone string) (*calendar, error) {
	spec, err := parseCron(expression)
	if err != nil {
		return nil, fmt.Errorf("cron: %w", err)
	}
	zone, err := loadZone(timezone)
	if err != nil {
		return nil, fmt.Errorf("timezone: %w", err)
	}
	return &calendar{spec: spec, zone: zone}, nil
}

func parseCron(expression string) (*cron.SpecSchedule, error) {
	if len(expression) > cronBytesMax {
		return nil, fmt.Errorf("the expression has more than %d bytes", cronBytesMax)
	}
	if strings.HasPrefix(expression, "@") {
		expanded, ok := macros[strings.ToLower(expression)]
		if !ok {
			return nil, fmt.Errorf("%q is not one of @hourly, @daily, @weekly, @monthly and @yearly; write an interval as in */5 * * * *", expression)
		}
		expression = expanded
	}
	if strings.Contains(expression, "TZ=") {
		return nil, errors.New("give the time zone as timezone, not in the expression")
	}
	fields := strings.Fields(expression)
	if len(fields) != len(cronFields) {
		return nil, fmt.Errorf("want 5 fields (minute, hour, day of month, month, day of week; no seconds or year), but %q has %d", expression, len(fields))
	}
	// The library's errors do not name the field, so parse each one alone.
	unwrapped := make([]string, len(fields))
	for i, field := range fields {
		unwrapped[i] = unwrap(i, field)
		alone := []string{"*", "*", "*", "*", "*"}
		alone[i] = unwrapped[i]
		if _, err := parser.Parse(strings.Join(alone, " ")); err != nil || slices.Contains(strings.Split(field, ","), "") {
			hint := ""
			if strings.Contains(field, "/") {
				hint = "; a step must be positive and fit in its range" + suggestForStep(fields, i)
			}
			return nil, fmt.Errorf("the %s field %q is not valid: its values are %s%s", cronFields[i].name, field, cronFields[i].values, hint)
		}
	}
	parsed, err := parser.Parse(strings.Join(unwrapped, " "))
	if err != nil {
		return nil, err
	}
	spec := parsed.(*cron.SpecSchedule)
	spec.Location = time.UTC
	return spec, nil
}

// zoneName matches the form of IANA names. It excludes the files that only some hosts have, such as localtime and posix/UTC.
var zoneName = regexp.MustCompile(`^[A-Z][\w+-]{0,31}(/[A-Z][\w+-]{0,31}){0,2}$`)

// zones caches time zones by name, because time.LoadLocation reads a file each time.
var zones sync.Map

func loadZone(name string) (*time.Location, error) {
	if zone, ok := zones.Load(name); ok {
		return zone.(*time.Location), nil
	}
	if name != "Local" && zoneName.MatchString(name) {
		if zone, err := time.LoadLocation(name); err == nil {
			zones.Store(name, zone)
			return zone, nil
		}
	}
	return nil, fmt.Errorf("%q is not an IANA time zone, such as Europe/Berlin or UTC; names are case-sensitive", name)
}

// next returns the first tick after t, or the zero time if there is none.
func (c *calendar) next(t time.Time) time.Time {
	t = c.nextMatch(t)
	for _, s := range c.except {
		if !t.Before(s.First) && !t.After(s.Last) {
			return c.next(s.Last)
		}
	}
	return t
}

// nextMatch is next without the exceptions.
func (c *calendar) nextMatch(t time.Time) time.Time {
	t = t.Truncate(time.Second).UTC()
	if c.spec.Hour&everyHour == everyHour {
		return c.nextByOffset(t)
	}
	// Each matching civil time ticks once, when the clock first reaches or passes it.
	offset, _ := c.period(t)
	for civil := c.spec.Next(t.Add(offset)); !civil.IsZero(); civil = c.spec.Next(civil) {
		if tick := c.firstReached(civil); tick.After(t) {
			return tick
		}
	}
	return time.Time{}
}

// nextByOffset returns the first instant after t whose civil time matches. An expression for every hour thus keeps its rhythm when the
// clock changes.
func (c *calendar) nextByOffset(t time.Time) time.Time {
	for from := t.Add(time.Second); ; {
		offset, end := c.period(from)
		civil := c.spec.Next(from.Add(offset - time.Second))
		if civil.IsZero() {
			return civil
		}
		if tick := civil.Add(-offset); end.IsZero() || tick.Before(end) {
			return tick
		}
		from = end
	}
}

// firstReached returns the first instant at which the zone's clock shows civil or a later time.
func (c *calendar) firstReached(civil time.Time) time.Time {
	for from := civil.Add(-24 * time.Hour); ; { // no offset is as large as a day
		offset, end := c.period(from)
		switch t := civil.Add(-offset); {
		case t.Before(from):
			return from // the clock skipped civil
		case end.IsZero() || t.Before(end):
			return t
		}
		from = end
	}
}

// period returns the zone's UTC offset at t, and a later time until which it holds. That time is zero if the offset never changes.
func (c *calendar) period(t time.Time) (offset time.Duration, end time.Time) {
	local := t.In(c.zone)
	_, seconds := local.Zone()
	_, end = local.ZoneBounds()
	if !end.IsZero() && !end.After(t) {
		end = t.Add(time.Hour) // where a rule defines the zone, ZoneBounds ends a leap year one day early
	}
	return time.Duration(seconds) * time.Second, end.UTC()
}

// oldestOfLast returns the oldest of the last n ticks in (from, to]. If there are none, it returns the first tick after from. Its cost
// depends on n, and hardly on the length of the interval.
func (c *calendar) oldestOfLast(n int, from, to time.Time) time.Time {
	// Ticks are at least a minute apart, so a shorter window cannot hold more than n.
	window := time.Duration(n) * time.Minute
	if first := c.next(from); first.IsZero() || to.Sub(first) < window {
		return first
	}
	var ticks []time.Time
	for end := to; len(ticks) < n && end.After(from); window = min(2*window, 10*366*24*time.Hour) {
		start := latest(from, end.Add(-window))
		var earlier []time.Time
		for t := c.next(start); !t.IsZero() && !t.After(end); t = c.next(t) {
			earlier = append(earlier, t)
		}
		ticks, end = append(earlier, ticks...), start
	}
	return ticks[max(len(ticks)-n, 0)]
}

// format returns t in RFC 3339 with the zone's offset.
func (c *calendar) format(t time.Time) string { return t.In(c.zone).Format(time.RFC3339) }

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
