package settings

import (
	"slices"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/limits"
)

// ValidRetention reports whether a topic's retention settings are whole seconds and agree.
func ValidRetention(s *Topic) bool {
	return s.RetentionDefault%time.Second == 0 && s.RetentionMax%time.Second == 0 &&
		(s.RetentionMax == 0 || s.RetentionDefault <= s.RetentionMax)
}

// ValidGroup reports whether a group's settings are within their limits and allowed at a feature level.
// also is the comma-separated list of setting names from GroupSet.Also.
func ValidGroup(level uint32, s *Group, also string) bool {
	return Groups.Accepts(level, s, s.Extra, also) && s.ParkedRetention <= limits.ParkedRetentionMax &&
		len(s.Deployment) <= limits.NameBytesMax && (s.Deployment == "" || len(s.ExcludeDeployments) == 0) &&
		len(s.ExcludeDeployments) <= limits.DeploymentsPerGroupMax &&
		!slices.ContainsFunc(s.ExcludeDeployments, func(d string) bool { return d == "" || len(d) > limits.NameBytesMax })
}

// ValidOverride is ValidGroup for an override, which from feature level 5 lists its subscribers.
func ValidOverride(level uint32, s *Group) bool {
	if level < feature.Level5 {
		return ValidGroup(level, s, "")
	}
	if level >= feature.Level6 {
		s = new(WithRetiring(*s, false))
	}
	if r := RosterOf(s); level >= feature.Level7 && r != nil && len(r.Statuses) <= limits.DeploymentsPerGroupMax {
		s = new(WithRoster(*s, nil))
	}
	subscribers, ok := Subscribers(s)
	invalid := func(s Subscriber) bool { return !ValidGroup(level, &s.Group, "") }
	return ok && !slices.ContainsFunc(subscribers, invalid) && ValidGroup(level, new(WithSubscribers(*s, nil)), "")
}
