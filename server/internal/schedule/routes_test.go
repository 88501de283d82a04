package schedule

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire"
)

// codeOf returns the code of a client's error.
func codeOf(err error) errs.Code {
	for _, code := range []errs.Code{errs.Forbidden, errs.NotFound, errs.InvalidBody, errs.InvalidName, errs.MessageTooLarge, errs.Unsupported, errs.Precondition} {
		if errors.Is(err, errs.Of(code)) {
			return code
		}
	}
	return errs.CodeOf(err)
}

func TestChanges(t *testing.T) {
	t.Parallel()
	r, ctx := newRig(t), t.Context()
	r.run()
	if s, err := r.PutSchedule(ctx, "s", wire.ScheduleSpec{Topic: "s", Cron: "@daily"}, true); err != nil || s.Change != "created" || len(s.Next) != 3 {
		t.Errorf("dry run: %+v, %v", s, err)
	}
	if _, err := r.Schedule(ctx, "s"); codeOf(err) != errs.NotFound {
		t.Errorf("after a dry run: %v", err)
	}
	if s := r.put("s", wire.ScheduleSpec{}); *s.Body != "{}" || s.ContentType != wire.MediaJSON || s.Timezone != "UTC" || s.Missed != wire.MissedOnce {
		t.Errorf("defaults: %+v", s)
	}
	if s := r.put("s", wire.ScheduleSpec{Timezone: "UTC", Headers: map[string]string{}}); s.Change != "unchanged" {
		t.Errorf("the same again: %+v", s)
	}
	r.advance(time.Hour)
	_, err := r.SetSchedulePaused(ctx, "s", true)
	r.check(err)
	if s := r.put("s", wire.ScheduleSpec{Body: new("")}); !slices.Equal(s.Changed, []string{"body", "contentType"}) || s.State != wire.SchedulePaused || len(s.Next) > 0 {
		t.Errorf("a change while paused: %+v", s)
	}
	r.advance(2 * time.Hour)
	r.put("s", wire.ScheduleSpec{Paused: new(false)})
	r.advance(time.Hour)
	r.expect("s", "01 04")

	const month = 30 * 24 * time.Hour
	r.put("manual", wire.ScheduleSpec{Paused: new(true), DeploymentID: "dpl_1", RetentionSeconds: int64(month.Seconds())})
	run, err := r.RunSchedule(ctx, "manual")
	r.check(err)
	m, err := r.ReceiveID(ctx, "manual", "g", run.MessageID, api.ReceiveOptions{Visibility: time.Minute, Deployment: "dpl_1"})
	if err != nil || m.Header.Get(wire.HeaderScheduleManual) != "true" || m.ExpiresAt.Sub(m.Timestamp) != month {
		t.Errorf("a manual run: %+v, %v", m, err)
	}
}

func TestInvalidSpecs(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	_, c := r.serve(server.Options{DropHeaders: []string{"X-Internal-*"}}, "")
	oneHeader := func(name, value string) func(*wire.ScheduleSpec) {
		return func(s *wire.ScheduleSpec) { s.Headers = map[string]string{name: value} }
	}
	for _, bad := range []struct {
		field string
		code  errs.Code
		spoil func(*wire.ScheduleSpec)
	}{
		{"topic", errs.InvalidName, func(s *wire.ScheduleSpec) { s.Topic = "" }},
		{"topic", errs.InvalidName, func(s *wire.ScheduleSpec) { s.Topic = "t*" }},
		{"topic", errs.InvalidName, func(s *wire.ScheduleSpec) { s.Topic = limits.OutboxPrefix + "iad1" }},
		{"hour", errs.InvalidBody, func(s *wire.ScheduleSpec) { s.Cron = "0 25 * * *" }},
		{"day-of-month", errs.InvalidBody, func(s *wire.ScheduleSpec) { s.Cron = "0 0 30 2 *" }},
		{"day-of-month", errs.InvalidBody, func(s *wire.ScheduleSpec) { s.Cron = "* * 31 4,6 *" }},
		{"timezone", errs.InvalidBody, func(s *wire.ScheduleSpec) { s.Timezone = "Berlin" }},
		{"missed", errs.InvalidBody, func(s *wire.ScheduleSpec) { s.Missed = "never" }},
		{"body", errs.MessageTooLarge, func(s *wire.ScheduleSpec) { s.Body = new(strings.Repeat("x", bodyBytesMax+1)) }},
		{"contentType", errs.InvalidBody, func(s *wire.ScheduleSpec) { s.ContentType = "json" }},
		{"messageKey", errs.InvalidBody, func(s *wire.ScheduleSpec) { s.MessageKey = "a\nb" }},
		{"deploymentId", errs.InvalidBody, func(s *wire.ScheduleSpec) { s.DeploymentID = "a b" }},
		{"retentionSeconds", errs.InvalidBody, func(s *wire.ScheduleSpec) { s.RetentionSeconds = -1 }},
		{"retentionSeconds", errs.InvalidBody, func(s *wire.ScheduleSpec) { s.RetentionSeconds = 1 << 40 }},
		{"source", errs.InvalidBody, func(s *wire.ScheduleSpec) { s.Source = "\x1b[2J" }},
		{"headers", errs.InvalidBody, oneHeader("X-A", "1\r\nX-B: 2")},
		{"headers", errs.InvalidBody, oneHeader("X A", "1")},
		{"headers", errs.InvalidBody, oneHeader("", "1")},
		{"headers", errs.InvalidBody, oneHeader("authorization", "Bearer x")},
		{"headers", errs.InvalidBody, oneHeader("X-Internal-Id", "1")},
		{"headers", errs.InvalidBody, oneHeader(wire.HeaderScheduleDue, "never")},
		{"headers", errs.InvalidBody, oneHeader(wire.HeaderIdempotencyKey, "k")},
		{"headers", errs.InvalidBody, oneHeader("X-A", strings.Repeat("x", headerBytesMax))},
		{"headers", errs.InvalidBody, func(s *wire.ScheduleSpec) { s.Headers = map[string]string{"X-A": "1", "x-a": "2"} }},
	} {
		spec := wire.ScheduleSpec{Topic: "t", Cron: "@daily"}
		bad.spoil(&spec)
		if _, err := c.PutSchedule(t.Context(), "s", spec, false); codeOf(err) != bad.code || !strings.Contains(err.Error(), bad.field) {
			t.Errorf("%.200v: %v, want %v about %s", spec, err, bad.code, bad.field)
		}
	}
	if _, err := c.PutSchedule(t.Context(), "a b", wire.ScheduleSpec{Topic: "t", Cron: "@daily"}, false); codeOf(err) != errs.InvalidName {
		t.Errorf("a name with a space: %v", err)
	}
	if all, err := c.Schedules(t.Context()); err != nil || len(all) > 0 {
		t.Errorf("stored %+v, %v", all, err)
	}
}

// TestLargestSchedule checks that the limits keep a record within a document, also after a tick, and that such records make short pages.
func TestLargestSchedule(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	long := strings.Repeat("n", limits.NameBytesMax)
	spec := wire.ScheduleSpec{
		Topic: long, Cron: strings.Repeat("0,", 250) + "0 * * * *", Body: new(strings.Repeat("<", bodyBytesMax)), Headers: map[string]string{},
		ContentType: "a/" + strings.Repeat("b", limits.ContentTypeBytesMax-2), MessageKey: strings.Repeat(`"`, limits.MessageKeyBytesMax),
		DeploymentID: long, Source: strings.Repeat(`"`, sourceBytesMax),
	}
	for i := range headersMax {
		spec.Headers[fmt.Sprintf("h%02d", i)] = strings.Repeat(`"`, headerBytesMax/headersMax-3)
	}
	const count = 30
	for i := range count {
		r.put(fmt.Sprint(long[2:], i), spec)
	}
	r.run()
	r.advance(time.Hour)
	if all, err := r.Schedules(t.Context()); err != nil || len(all) != count || len(r.messages(long)) != count {
		t.Errorf("%d schedules and %d messages, %v", len(all), len(r.messages(long)), err)
	}
}

func TestScopes(t *testing.T) {
	t.Parallel()
	r, ctx := newRig(t), t.Context()
	r.put("foreign", wire.ScheduleSpec{Topic: "secret"})
	for _, c := range []struct{ scopes, allowed string }{
		{"publish,receive", ""},
		{"monitor", "list=foreign,s show"},
		{"monitor:mine publish", "list=s show"},
		{"admin:mine", "list=s show body pause delete"},
		{"admin:mine publish:other", "list=s show body pause delete"},
		{"admin:other publish", "list="},
		{"admin,publish:mine", "list=s show body put pause resume run delete"},
		{"admin publish:mine", "list=foreign,s show body put take-over pause resume run delete"},
		{"admin,publish", "list=foreign,s show body put redirect take-over pause resume run delete"},
	} {
		r.put("s", wire.ScheduleSpec{Topic: "mine", Headers: map[string]string{"X-A": "1"}, MessageKey: "k"})
		a, err := auth.New(auth.Options{Tokens: []auth.Token{{Name: "t", SHA256: fmt.Sprintf("%x", sha256.Sum256([]byte("token"))), Scopes: strings.Fields(c.scopes)}}})
		r.check(err)
		_, as := r.serve(server.Options{Authorizer: a}, "token")
		var allowed []string
		note := func(action string, err error) {
			if err == nil {
				allowed = append(allowed, action)
			} else if codeOf(err) != errs.Forbidden || action == "take-over" && strings.Contains(err.Error(), "secret") {
				t.Errorf("%s: %s: %v", c.scopes, action, err)
			}
		}
		all, err := as.Schedules(ctx)
		var names []string
		for _, s := range all {
			names = append(names, s.Name)
		}
		note("list="+strings.Join(names, ","), err)
		s, err := as.Schedule(ctx, "s")
		note("show", err)
		if s.Body != nil || s.Headers != nil || s.MessageKey != "" {
			note("body", nil)
		}
		for _, put := range [][3]string{{"put", "s", "mine"}, {"redirect", "s", "secret"}, {"take-over", "foreign", "mine"}} {
			_, err = as.PutSchedule(ctx, put[1], wire.ScheduleSpec{Topic: put[2], Cron: "@daily"}, true)
			note(put[0], err)
		}
		_, err = as.SetSchedulePaused(ctx, "s", true)
		note("pause", err)
		_, err = as.SetSchedulePaused(ctx, "s", false)
		note("resume", err)
		_, err = as.RunSchedule(ctx, "s")
		note("run", err)
		note("delete", as.DeleteSchedule(ctx, "s"))
		if got := strings.Join(allowed, " "); got != c.allowed {
			t.Errorf("%s may %q, want %q", c.scopes, got, c.allowed)
		}
	}
}

// TestOpenAPI compares the served document with the routes and the wire types.
func TestOpenAPI(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	res, err := http.Get(r.url + "/v1/openapi.yaml")
	r.check(err)
	defer res.Body.Close()
	var document struct {
		Paths      map[string]map[string]any
		Components struct {
			Schemas map[string]struct{ Properties map[string]any }
		}
	}
	r.check(yaml.NewDecoder(res.Body).Decode(&document))
	var described, served []string
	for path, item := range document.Paths {
		for method := range item {
			if strings.HasPrefix(path, "/v1/schedules") && method != "parameters" {
				described = append(described, strings.ToUpper(method)+" "+path)
			}
		}
	}
	for _, route := range r.s.Extension().Routes {
		served = append(served, route.Method+" "+route.Pattern)
	}
	slices.Sort(described)
	slices.Sort(served)
	if !slices.Equal(described, served) {
		t.Errorf("described %q, served %q", described, served)
	}
	for _, value := range []any{wire.ScheduleSpec{}, wire.Schedule{}, wire.Schedules{}, wire.ScheduleRun{}} {
		typ := reflect.TypeOf(value)
		var fields []string
		for _, f := range reflect.VisibleFields(typ) {
			if name, _, _ := strings.Cut(f.Tag.Get("json"), ","); name != "" {
				fields = append(fields, name)
			}
		}
		properties := slices.Sorted(maps.Keys(document.Components.Schemas[typ.Name()].Properties))
		slices.Sort(fields)
		if !slices.Equal(fields, properties) {
			t.Errorf("%s has %q, and its schema %q", typ.Name(), fields, properties)
		}
	}
}
