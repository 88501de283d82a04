package server

import (
	"slices"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/wire"
)

func secondsOf(d time.Duration) int64 { return int64(d / time.Second) }

func topicSettingsOf(s *engine.TopicSettings) wire.TopicSettings {
	return wire.TopicSettings{
		Paused: s.Paused, RetentionDefaultSeconds: secondsOf(s.RetentionDefault), RetentionMaxSeconds: secondsOf(s.RetentionMax),
		MessageBytesMax: s.MessageBytesMax, DepthMax: s.DepthMax, DropAcknowledged: s.DropAcknowledged,
	}
}

func groupSettingsOf(s *engine.GroupSettings) wire.GroupSettings {
	return wire.GroupSettings{
		Paused: s.Paused, MaxDeliveries: s.MaxDeliveries, Park: s.Park, ParkedRetentionSeconds: secondsOf(s.ParkedRetention),
		InitialDelaySeconds: secondsOf(s.InitialDelay), MaxConcurrency: s.MaxConcurrency,
		PendingSeconds: secondsOf(s.Visibility), DeploymentID: s.Deployment,
		Ordered: s.Ordered, Fair: s.Fair, KeyConcurrency: s.KeyConcurrency,
		// Never null, and a copy: a body is read over them, and then compared with the settings.
		ExcludeDeployments: append([]string{}, s.ExcludeDeployments...),
	}
}

// bound checks a number of a body.
func bound(name string, v, high int64) *errs.Error {
	if v < 0 || v > high {
		return errs.New(errs.InvalidBody, "%s must be from 0 to %d", name, high)
	}
	return nil
}

// changeTopicSettings reads a JSON object over settings.
func changeTopicSettings(s engine.TopicSettings, body []byte) (engine.TopicSettings, *errs.Error) {
	w := topicSettingsOf(&s)
	if e := decodeOver(body, &w); e != nil {
		return s, e
	}
	for _, f := range []struct {
		name      string
		value, lo int64
	}{{"retentionDefaultSeconds", w.RetentionDefaultSeconds, retentionMin}, {"retentionMaxSeconds", w.RetentionMaxSeconds, retentionMin}} {
		if f.value != 0 && (f.value < f.lo || f.value > retentionMax) {
			return s, errs.New(errs.InvalidBody, "%s must be 0 or from %d to %d", f.name, f.lo, retentionMax)
		}
	}
	if w.RetentionMaxSeconds > 0 && w.RetentionDefaultSeconds > w.RetentionMaxSeconds {
		return s, errs.New(errs.InvalidBody, "retentionDefaultSeconds is above retentionMaxSeconds")
	}
	if e := bound("messageBytesMax", w.MessageBytesMax, limits.LargeMessageBytesMax); e != nil {
		return s, e
	}
	return engine.TopicSettings{
		Paused: w.Paused, RetentionDefault: time.Duration(w.RetentionDefaultSeconds) * time.Second, RetentionMax: time.Duration(w.RetentionMaxSeconds) * time.Second,
		MessageBytesMax: w.MessageBytesMax, DepthMax: w.DepthMax, DropAcknowledged: w.DropAcknowledged,
	}, nil
}

// changeGroupSettings reads a JSON object over settings.
func (x *exchange) changeGroupSettings(s engine.GroupSettings, body []byte) (engine.GroupSettings, *errs.Error) {
	w := groupSettingsOf(&s)
	if e := decodeOver(body, &w); e != nil {
		return s, e
	}
	for _, f := range []struct {
		name        string
		value, high int64
	}{
		{"parkedRetentionSeconds", w.ParkedRetentionSeconds, secondsOf(limits.ParkedRetentionMax)},
		{"initialDelaySeconds", w.InitialDelaySeconds, delayMax}, {"maxConcurrency", int64(w.MaxConcurrency), concurrencyMax}, {"pendingSeconds", w.PendingSeconds, visibilityMax},
		{"maxDeliveries", int64(w.MaxDeliveries), 1<<31 - 1}, {"keyConcurrency", int64(w.KeyConcurrency), concurrencyMax},
	} {
		if e := bound(f.name, f.value, f.high); e != nil {
			return s, e
		}
	}
	for _, d := range append([]string{w.DeploymentID}, w.ExcludeDeployments...) {
		if d != "" && !validName(d) {
			return s, errs.New(errs.InvalidBody, "a deployment ID must have 1 to %d characters from A-Z a-z 0-9 _ -", limits.NameBytesMax)
		}
	}
	switch {
	case w.DeploymentID != "" && len(w.ExcludeDeployments) > 0:
		return s, errs.New(errs.InvalidBody, "deploymentId and excludeDeployments cannot both be set")
	case slices.Contains(w.ExcludeDeployments, ""):
		return s, errs.New(errs.InvalidBody, "excludeDeployments holds an empty name")
	case len(w.ExcludeDeployments) > limits.DeploymentsPerGroupMax:
		return s, errs.New(errs.InvalidBody, "excludeDeployments holds more than %d names", limits.DeploymentsPerGroupMax)
	}
	out := s
	out.Paused, out.MaxDeliveries, out.Park, out.MaxConcurrency = w.Paused, w.MaxDeliveries, w.Park, w.MaxConcurrency
	out.ParkedRetention, out.InitialDelay = time.Duration(w.ParkedRetentionSeconds)*time.Second, time.Duration(w.InitialDelaySeconds)*time.Second
	out.Visibility = time.Duration(w.PendingSeconds) * time.Second
	out.Deployment, out.ExcludeDeployments = w.DeploymentID, w.ExcludeDeployments
	out.Ordered, out.Fair, out.KeyConcurrency = w.Ordered, w.Fair, w.KeyConcurrency
	return out, x.s.checkKeySettings(&s, &out)
}
