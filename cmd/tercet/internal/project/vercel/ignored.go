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
		read := len(at) == 4 && strings.EqualFold(at[0], "functions") && strings.EqualFold(at[2], "experimentalTriggers")
		switch {
		case queue && !read:
			return []string{fmt.Sprintf("the queue trigger at %s is ignored: only functions.*.experimentalTriggers is read. Move it there, or create a subscription for it", place)}
		case queue:
			for _, key := range keys {
				if !slices.ContainsFunc(triggerKeys, func(known string) bool { return strings.EqualFold(known, key) }) {
					warnings = append(warnings, fmt.Sprintf("unknown key %q of the trigger at %s is ignored; the keys are %s", key, place, strings.Join(triggerKeys, ", ")))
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

// CronsLine returns the line at which a vercel.json lists cron jobs, or 0 if it has none.
func CronsLine(data []byte) int {
	decoder := json.NewDecoder(bytes.NewReader(data))
	if start, _ := decoder.Token(); start != json.Delim('{') {
		return 0
	}
	for decoder.More() {
		key, err := decoder.Token()
		offset := int(decoder.InputOffset())
		var value any
		if err != nil || decoder.Decode(&value) != nil {
			break
		}
		if jobs, _ := value.([]any); key == "crons" && len(jobs) > 0 {
			return userfile.LineAt(data, offset)
		}
	}
	return 0
}
