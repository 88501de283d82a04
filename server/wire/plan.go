package wire

import (
	"fmt"
	"strings"

	"tercet.dev/tercet/internal/input/routefile"
)

// PlanRequest is the request of POST /v1/plan: what a manifest is about to apply.
type PlanRequest struct {
	Source string `json:"source"`
	Prune  bool   `json:"prune,omitempty"`
	// Application is nil if the manifest will not be recorded.
	Application *Application `json:"application,omitempty"`
	// Apps maps the app of each vercel entry to its deployment, even if it has no trigger.
	Apps          map[string]string  `json:"apps,omitempty"`
	Subscriptions []PlanSubscription `json:"subscriptions,omitempty"`
	Schedules     []PlanSchedule     `json:"schedules,omitempty"`
}

// PlanSubscription is the part of a Subscription that decides who gets a message.
type PlanSubscription struct {
	Topic         string `json:"topic"`
	ConsumerGroup string `json:"consumerGroup"`
	DeploymentID  string `json:"deploymentId,omitempty"`
	URL           string `json:"url"`
	Start         string `json:"start,omitempty"`
	Secret        string `json:"secret,omitempty"`
	// FileGroup is the group that a vercel.json gives the route, before keepGroups.
	FileGroup string `json:"fileGroup,omitempty"`
}

// PlanSchedule is the part of a Schedule that decides who gets its ticks.
type PlanSchedule struct {
	Name         string `json:"name"`
	Topic        string `json:"topic"`
	DeploymentID string `json:"deploymentId,omitempty"`
	Source       string `json:"source,omitempty"`
	Paused       bool   `json:"paused,omitempty"`
}

// Plan is the response to POST /v1/plan.
type Plan struct {
	Findings []Finding `json:"findings"`
	// ErrorsCertain is set if the errors hold even if the plan is incomplete.
	// It always is, and the command line of 0.9.0 to 0.11.0 needs it.
	ErrorsCertain bool `json:"errorsCertain,omitempty"`
}

// A Finding is one consequence of a change, or of a deployment's state, with its remedy.
type Finding struct {
	Kind     string `json:"kind"`
	Severity string `json:"severity"`
	Message  string `json:"message"`
	Fix      string `json:"fix"`
	// Topic may be a pattern.
	Topic         string `json:"topic,omitempty"`
	ConsumerGroup string `json:"consumerGroup,omitempty"`
	DeploymentID  string `json:"deploymentId,omitempty"`
	Schedule      string `json:"schedule,omitempty"`
}

// The kinds of Finding.
const (
	FindingRepeat      = "repeat"
	FindingUnhandled   = "unhandled"
	FindingKeepRunning = "keep_running"
	FindingShared      = "shared"
	FindingSecret      = "secret"
	FindingIncomplete  = "incomplete"
)

// The severities of a Finding. SeverityError means that the change itself repeats or strands messages, which a
// strict manifest refuses.
const (
	SeverityInfo    = "info"
	SeverityWarning = "warning"
	SeverityError   = "error"
)

// DescribeGroups lists the remaining messages of the first few groups in one line.
func DescribeGroups(groups ...DrainGroup) string {
	const shown = 5
	var parts []string
	for _, g := range groups[:min(len(groups), shown)] {
		var counts []string
		for i, n := range []uint64{g.Delayed, g.Ready, g.Unsettled, g.Parked} {
			if n > 0 {
				counts = append(counts, fmt.Sprint(n, " ", []string{"delayed", "undelivered", "unacknowledged", "parked"}[i]))
			}
		}
		parts = append(parts, fmt.Sprintf("%s in group %q of topic %q", strings.Join(counts, ", "), routefile.Label(g.ConsumerGroup), g.Topic))
	}
	if more := len(groups) - shown; more > 0 {
		parts = append(parts, fmt.Sprintf("more in %d other groups", more))
	}
	return strings.Join(parts, "; ")
}
