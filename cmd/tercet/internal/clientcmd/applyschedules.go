package clientcmd

import (
	"context"
	"fmt"
	"strings"

	"tercet.dev/tercet/internal/app/client"
	"tercet.dev/tercet/internal/problems"
	"tercet.dev/tercet/server/wire"
)

// manifestSchedule is a schedule in a manifest.
type manifestSchedule struct {
	Name             string            `yaml:"name"`
	Topic            string            `yaml:"topic"`
	Cron             string            `yaml:"cron"`
	Timezone         string            `yaml:"timezone"`
	Missed           string            `yaml:"missed"`
	Body             *string           `yaml:"body"`
	ContentType      string            `yaml:"contentType"`
	Headers          map[string]string `yaml:"headers"`
	MessageKey       string            `yaml:"messageKey"`
	DeploymentID     string            `yaml:"deploymentId"`
	RetentionSeconds int64             `yaml:"retentionSeconds"`
	Paused           *bool             `yaml:"paused"`
}

func (s *manifestSchedule) spec(source string) wire.ScheduleSpec {
	return wire.ScheduleSpec{
		Topic: s.Topic, Cron: s.Cron, Timezone: s.Timezone, Missed: s.Missed, Body: s.Body, ContentType: s.ContentType, Headers: s.Headers,
		MessageKey: s.MessageKey, DeploymentID: s.DeploymentID, RetentionSeconds: s.RetentionSeconds, Paused: s.Paused, Source: source,
	}
}

// checkScheduleNames reports the schedules of a manifest whose names are missing or repeated. The server checks the rest.
func checkScheduleNames(file string, schedules []manifestSchedule) error {
	var invalid problems.List
	seen := map[string]bool{}
	for i, s := range schedules {
		invalid.AddIf(s.Name == "", "%s: schedule number %d has no name", file, i+1)
		invalid.AddIf(s.Name != "" && seen[s.Name], "%s: schedule %q is defined twice", file, s.Name)
		seen[s.Name] = true
	}
	return invalid.Err()
}

// A scheduleChange is what `tercet apply` does to one schedule.
type scheduleChange struct {
	Change   string `json:"change"`
	Schedule string `json:"schedule"`
	Topic    string `json:"topic"`
	// Fields are the settings that differ.
	Fields []string `json:"fields,omitempty"`
	Next   []string `json:"next,omitempty"`

	spec wire.ScheduleSpec
}

// planSchedules validates a manifest's schedules on the server and returns the changes that applying it makes. It changes nothing.
func planSchedules(ctx context.Context, cl *client.Client, source string, schedules []manifestSchedule, prune bool) ([]scheduleChange, error) {
	var plan []scheduleChange
	wanted := map[string]bool{}
	for i := range schedules {
		name, spec := schedules[i].Name, schedules[i].spec(source)
		s, err := cl.PutSchedule(ctx, name, spec, true)
		if err != nil {
			return nil, fmt.Errorf("schedule %q: %w", name, err)
		}
		wanted[name] = true
		plan = append(plan, scheduleChange{Change: s.Change, Schedule: name, Topic: s.Topic, Fields: s.Changed, Next: s.Next, spec: spec})
	}
	if !prune {
		return plan, nil
	}
	existing, err := cl.Schedules(ctx)
	if err != nil && !isNotFound(err) { // an older release has no such route, and no schedules
		return nil, err
	}
	for _, s := range existing {
		if s.Source == source && !wanted[s.Name] {
			plan = append(plan, scheduleChange{Change: "deleted", Schedule: s.Name, Topic: s.Topic})
		}
	}
	return plan, nil
}

func (c *scheduleChange) apply(ctx context.Context, cl *client.Client) (err error) {
	switch c.Change {
	case "unchanged":
	case "deleted":
		if err = cl.DeleteSchedule(ctx, c.Schedule); isNotFound(err) {
			return nil
		}
	default:
		var s wire.Schedule
		s, err = cl.PutSchedule(ctx, c.Schedule, c.spec, false)
		c.Next = s.Next
	}
	if err != nil {
		return fmt.Errorf("schedule %q: %w", c.Schedule, err)
	}
	return nil
}

func (c *scheduleChange) text() string {
	text := fmt.Sprintf("%s schedule %s %s\n", signs[c.Change], c.Schedule, c.Topic)
	if len(c.Fields) > 0 {
		text += "    changed " + strings.Join(c.Fields, ", ") + "\n"
	}
	if len(c.Next) > 0 && c.Change != "unchanged" {
		text += "    next " + strings.Join(c.Next, ", ") + "\n"
	}
	return text
}
