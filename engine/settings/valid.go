package settings

import (
	"slices"
	"time"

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
