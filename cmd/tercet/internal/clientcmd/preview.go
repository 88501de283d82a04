package clientcmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire/preview"
)

// previewPrefix returns the prefix of the preview that the environment names, or "" for production.
func previewPrefix(getenv func(string) (string, bool)) (string, error) {
	name, set := getenv(preview.Variable)
	if !set {
		return "", preview.CheckUnnamed(getenv)
	}
	if userfile.Variable(name) != "" {
		return "", fmt.Errorf("%s is %q, an unexpanded variable, which every branch would share", preview.Variable, name)
	}
	prefix, err := preview.Prefix(name)
	if err != nil {
		return "", fmt.Errorf("%s: %w; for production, unset the variable", preview.Variable, err)
	}
	return prefix, nil
}

// moveToPreview adds the prefix of the environment's preview to the source, topics and schedules, and
// returns it for the triggers.
func (m *manifest) moveToPreview(file string, getenv func(string) (string, bool)) (string, error) {
	prefix, err := previewPrefix(getenv)
	if prefix == "" {
		return "", err
	}
	if m.Source == "" {
		return "", fmt.Errorf("%s has no \"source: NAME\", which a preview (%s) needs", file, preview.Variable)
	}
	names := []*string{&m.Source}
	for i := range m.Topics {
		names = append(names, &m.Topics[i].Name)
	}
	for i := range m.Groups {
		names = append(names, &m.Groups[i].Topic)
	}
	for i := range m.Subscriptions {
		names = append(names, &m.Subscriptions[i].Topic)
	}
	for i := range m.Schedules {
		names = append(names, &m.Schedules[i].Name, &m.Schedules[i].Topic)
	}
	for _, name := range names {
		if *name != "" { // a missing name stays an error
			*name = prefix + *name
		}
	}
	return prefix, nil
}

// checkPreview refuses a preview that overlaps another application's subscriptions or schedules, as
// far as the token shows them. The server checks each subscription against all others. One source of a preview may have
// subscriptions, and the others are its workers.
func checkPreview(ctx context.Context, cl *api.Client, want *desired) error {
	_, prefix := preview.Of(want.source)
	if prefix == "" {
		return nil
	}
	subscriptions, err := cl.Subscriptions(ctx)
	if err != nil {
		return err
	}
	schedules, err := cl.Schedules(ctx)
	if err != nil && !isNotFound(err) {
		return err
	}
	var overlap error
	own := preview.Use{Source: want.source, Topic: prefix + "*"}
	for _, s := range subscriptions {
		if len(want.subscriptions) > 0 || !strings.HasPrefix(s.Source, prefix) {
			overlap = cmp.Or(overlap, own.CheckOverlap(preview.Use{Source: s.Source, Topic: s.Topic}))
		}
	}
	for _, s := range schedules {
		if !strings.HasPrefix(s.Source, prefix) {
			overlap = cmp.Or(overlap, own.CheckOverlap(preview.Use{Source: s.Source, Topic: s.Topic}))
		}
	}
	if overlap != nil {
		return cli.WithExit(cli.ExitPrecondition, overlap)
	}
	return nil
}

// previewScopes restricts scopes to the topics of a preview.
func previewScopes(scopes []auth.Scope, name string) (restricted []string, _ error) {
	prefix, err := preview.Prefix(name)
	if err != nil {
		return nil, err
	}
	for _, s := range scopes {
		s.Prefix = prefix + s.Prefix
		restricted = append(restricted, s.String())
	}
	return restricted, nil
}

// checkPreviewTopic keeps a test message that is meant for a preview out of production.
func (a *app) checkPreviewTopic(topic string) error {
	prefix, err := previewPrefix(a.Getenv)
	if err == nil && !strings.HasPrefix(topic, prefix) {
		err = fmt.Errorf("%s is set, and %q is not a topic of that preview; name %q, or unset the variable", preview.Variable, topic, prefix+topic)
	}
	return cli.Usage(err)
}
