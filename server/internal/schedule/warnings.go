package schedule

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/wire"
)

// warningsOf describes what is valid in a spec, but may not mean what its author intended. Such input
// is neither refused nor reinterpreted, because a stored schedule must keep its meaning.
func warningsOf(spec *wire.ScheduleSpec) (warnings []string) {
	if fields := strings.Fields(spec.Cron); len(fields) == len(cronFields) {
		for _, w := range append(rangeWarnings(fields), dayWarnings(fields)...) {
			warnings = append(warnings, "cron: "+w)
		}
	}
	if spec.Body == nil {
		return warnings
	}
	_, err := userfile.JSONSyntax([]byte(*spec.Body))
	media, _, _ := strings.Cut(strings.ToLower(spec.ContentType), ";")
	switch body := userfile.Trim(*spec.Body); {
	case err == nil:
	case media == "" && strings.IndexAny(body, `{["`) == 0:
		warnings = append(warnings, fmt.Sprintf("body is not valid JSON (%v), so it is sent as text/plain, "+
			"on which a JSON handler fails; correct it, or set contentType to text/plain", err))
	case media == wire.MediaJSON || strings.HasSuffix(media, "+json"):
		warnings = append(warnings, fmt.Sprintf("body is not valid JSON (%v), although its content type is %s", err, media))
	}
	return warnings
}

// rangeWarnings finds the ranges that are accepted, and read in a surprising way.
func rangeWarnings(fields []string) (warnings []string) {
	for i, f := range cronFields {
		value := func(text string) int {
			if n, ok := valueIn(i, text); ok {
				return n
			}
			return f.first
		}
		for item := range strings.SplitSeq(fields[i], ",") {
			span, step, _ := strings.Cut(item, "/")
			from, to, isRange := strings.Cut(span, "-")
			problem := ""
			switch {
			case strings.EqualFold(from, "L"):
			case isRange && (from == "*" || from == "?"):
				problem = "is read as *; write a first and a last value from " + f.values
			case value(from) > f.last || value(to) < f.first:
				problem = "has a value outside " + f.values + "; check the next times, and write it with those values"
			case i == weekdayField && isRange && value(from) > value(to) && value(step) > 1:
				problem = "counts Sunday twice, as 7 and as 0; list the days, as in FRI,SUN,TUE"
			}
			if problem != "" {
				warnings = append(warnings, fmt.Sprintf("%q in the %s field %s", item, f.name, problem))
			}
		}
	}
	return warnings
}

var (
	// weekdayNumber matches the numbers of a day-of-week field that AWS and Quartz read as another day.
	weekdayNumber = regexp.MustCompile(`(^|[,-])0?[1-7]`)
	everyDay      = regexp.MustCompile(`(^|,)[*?](/1)?(,|$)`)
)

// dayWarnings finds the day fields that other cron dialects read differently.
func dayWarnings(fields []string) []string {
	day, weekday := fields[dayField], fields[weekdayField]
	named := func(sunday byte) string {
		return weekdayNumber.ReplaceAllStringFunc(weekday, func(m string) string {
			return strings.TrimRight(m, "01234567") + weekdays[(m[len(m)-1]-sunday)%7]
		})
	}
	switch {
	case day == "?" && weekdayNumber.MatchString(weekday):
		return []string{fmt.Sprintf("the day of the week %s means %s here, but %s to AWS and Quartz; write %[3]s or %[2]s",
			weekday, named('0'), named('1'))}
	case (day[0] == '*' || weekday[0] == '*') && !everyDay.MatchString(day) && !everyDay.MatchString(weekday):
		either := slices.Clone(fields)
		either[dayField], either[weekdayField] = strings.Replace(day, "*", "1-31", 1), strings.Replace(weekday, "*", "0-7", 1)
		return []string{fmt.Sprintf("this ticks on every day that matches %s and on every one that matches %s, but Vixie cron "+
			"would take only the days that match both; write %q to keep it, or * in one day field", day, weekday, strings.Join(either, " "))}
	}
	return nil
}

// suggestForStep returns the end of the error for a step that spans whole cycles of field i, as */24
// does in hours: the expression that was meant. It is empty if there is none.
func suggestForStep(fields []string, i int) string {
	f := cronFields[i]
	start, text, _ := strings.Cut(fields[i], "/")
	step, _ := strconv.Atoi(text)
	cycle, first, meant := f.last-f.first+1, strconv.Itoa(f.first), slices.Clone(fields)
	switch meant[i] = first; {
	case start != "*" && start != first, i == dayField, i == weekdayField, step <= 0, step%cycle != 0:
		return ""
	case step == cycle:
	case i != minuteField || fields[hourField] != "*" || 24%(step/cycle) != 0:
		return ""
	case step/cycle == 24:
		meant[hourField] = "0"
	default:
		meant[hourField] = "*/" + strconv.Itoa(step/cycle)
	}
	return fmt.Sprintf("; write %q", strings.Join(meant, " "))
}
