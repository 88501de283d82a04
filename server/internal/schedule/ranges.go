package schedule

import (
	"slices"
	"strconv"
	"strings"
)

var (
	weekdays = []string{"SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"}
	months   = []string{"JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"}
)

// valueIn reads a number or a name in a field of cronFields.
func valueIn(field int, text string) (value int, ok bool) {
	names := map[int][]string{monthField: months, weekdayField: weekdays}[field]
	if i := slices.Index(names, strings.ToUpper(text)); i >= 0 {
		return cronFields[field].first + i, true
	}
	n, err := strconv.ParseUint(strings.TrimPrefix(text, "+"), 10, 63)
	return int(n), err == nil
}

// unwrap lists the values of each range of a field that wraps around, such as 22-2. Releases of the library read some of those
// differently, and a stored schedule must keep its ticks.
func unwrap(field int, text string) string {
	f := cronFields[field]
	size := f.last - f.first + 1
	var items []string
	for item := range strings.SplitSeq(text, ",") {
		span, stepText, stepped := strings.Cut(item, "/")
		fromText, toText, isRange := strings.Cut(span, "-")
		if !isRange && stepped {
			toText = strconv.Itoa(f.last)
		}
		from, hasFrom := valueIn(field, fromText)
		to, hasTo := valueIn(field, toText)
		step, hasStep := valueIn(minuteField, stepText)
		if !stepped {
			step, hasStep = 1, true
		}
		length := to + size - from + 1
		if !hasFrom || !hasTo || !hasStep || from <= to || to > f.last || step == 0 || step > 1 && length >= 0 && step >= length {
			items = append(items, item) // the library reads it, or refuses it
			continue
		}
		for n := from; n <= to+size; n += step {
			items = append(items, strconv.Itoa((n-f.first)%size+f.first))
		}
	}
	return strings.Join(items, ",")
}
