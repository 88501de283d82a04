package vercel

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"tercet.dev/tercet/internal/input/userfile"
)

// triggerKeys are the keys of a queue trigger: the fields of trigger.
var triggerKeys = []string{"type", "topic", "consumer", "retryAfterSeconds", "initialDelaySeconds", "maxConcurrency", "maxDeliveries"}

// Ignored describes what looks like queue configuration in a vercel.json and has no effect on Parse: triggers in other places,
// triggers with a topic but no queue type, and unknown keys of triggers. These are warnings, because the format is Vercel's and
// may grow.
func Ignored(data []byte) []string {
	var file any
	if json.Unmarshal(data, &file) != nil {
		return nil
	}
	return ignored(file, nil)
}

const unknownKey = "unknown key "

// SkipsTrigger reports whether Ignored has a whole trigger.
func SkipsTrigger(data []byte) bool {
	return slices.ContainsFunc(Ignored(data), func(warning string) bool { return !strings.HasPrefix(warning, unknownKey) })
}

// ignored searches v, which is at the given keys and indexes.
func ignored(v any, at []string) (warnings []string) {
	switch v := v.(type) {
	case []any:
		for i, item := range v {
			warnings = append(warnings, ignored(item, append(at, fmt.Sprintf("[%d]", i)))...)
		}
	case map[string]any:
		keys := slices.Sorted(maps.Keys(v))
		place := strings.ReplaceAll(strings.Join(at, "."), ".[", "[")
		kind, _ := v["type"].(string)
		queue := strings.HasPrefix(kind, "queue/")
		// encoding/json matches keys without regard to case.
		read := len(at) == 4 && strings.EqualFold(at[0], "functions") &&
			(strings.EqualFold(at[2], "triggers") || strings.EqualFold(at[2], "experimentalTriggers"))
		switch {
		case queue && !read:
			return []string{fmt.Sprintf("the queue trigger at %s is ignored: only functions.*.triggers and experimentalTriggers are read. Move it there, or create a subscription for it", place)}
		case queue:
			for _, key := range keys {
				if !slices.ContainsFunc(triggerKeys, func(known string) bool { return strings.EqualFold(known, key) }) {
					warnings = append(warnings, fmt.Sprintf(unknownKey+"%q of the trigger at %s is ignored; the keys are %s", key, place, strings.Join(triggerKeys, ", ")))
				}
			}
		case read && v["topic"] != nil:
			return []string{fmt.Sprintf("the trigger at %s is ignored: it has a topic, but type %q instead of %s or %s", place, kind, V2Beta, V1Beta)}
		default:
			for _, key := range keys {
				warnings = append(warnings, ignored(v[key], append(at, key))...)
			}
		}
	}
	return warnings
}

// scheduleTrigger begins the types of the triggers that Vercel's scheduler calls.
const scheduleTrigger = "schedule/"

// A Timer is an entry of a vercel.json that has Vercel run something on a schedule.
type Timer struct {
	// Name is "crons", "schedules", or a description of a trigger.
	Name string
	Line int
}

// Timers returns the timers of a vercel.json, in the file's order.
func Timers(data []byte) (timers []Timer) {
	decoder := json.NewDecoder(bytes.NewReader(data))
	if start, _ := decoder.Token(); start != json.Delim('{') {
		return nil
	}
	for decoder.More() {
		key, err := decoder.Token()
		line := userfile.LineAt(data, int(decoder.InputOffset()))
		var value any
		if err != nil || decoder.Decode(&value) != nil {
			break
		}
		name, _ := key.(string)
		if (name == "crons" || name == "schedules") && len(members(value)) > 0 {
			timers = append(timers, Timer{name, line})
		} else if kind := findScheduleTrigger(value); kind != "" {
			timers = append(timers, Timer{fmt.Sprintf("each %s trigger in %s", kind, name), line})
		}
	}
	return timers
}

// findScheduleTrigger returns the type of a schedule trigger in v, or "".
func findScheduleTrigger(v any) string {
	object, _ := v.(map[string]any)
	if kind, _ := object["type"].(string); strings.HasPrefix(kind, scheduleTrigger) {
		return kind
	}
	for _, member := range members(v) {
		if kind := findScheduleTrigger(member); kind != "" {
			return kind
		}
	}
	return ""
}

// members returns the values of a JSON array or object.
func members(v any) []any {
	if object, ok := v.(map[string]any); ok {
		return slices.Collect(maps.Values(object))
	}
	array, _ := v.([]any)
	return array
}
