package push

import (
	"context"
	"net/http"
	"strings"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/preview"
)

// checkPreviews refuses a subscription with which two applications would share a preview's topics. A
// client cannot check that with a preview's token, which does not show a pattern such as *.
func (d *Dispatcher) checkPreviews(ctx context.Context, s *Subscription) error {
	use := preview.Use{Source: s.Source, Topic: s.Topic}
	if !use.MayOverlap() {
		return nil
	}
	others, err := d.catalog.list(ctx, d.backend)
	for _, other := range others {
		if other.ID == s.ID {
			continue // s replaces it
		}
		if err := use.CheckOverlap(preview.Use{Source: other.Source, Topic: other.Topic}); err != nil {
			return errs.New(errs.Precondition, "%v", err)
		}
	}
	return err
}

// allowsSource keeps a preview's token from giving its topics another application's source, whose secret would sign
// the pushes and whose record would adopt the route.
func allowsSource(call *server.Call, source, topic string) error {
	name, prefix := preview.Of(topic)
	if source == "" || strings.HasPrefix(source, prefix) || call.Allows(server.Admin, "*") == nil {
		return nil
	}
	return errs.New(errs.Forbidden, "a source in preview %q must start with %s, unless the token has the scope admin for all topics",
		name, prefix)
}

// previewRecords returns the names of the records of the preview that a request names.
func (d *Dispatcher) previewRecords(call *server.Call, access server.Access) ([]string, error) {
	prefix, err := preview.Prefix(call.Query().Get("preview"))
	if err != nil {
		return nil, errs.New(errs.BadRequest, "%v", err)
	}
	if err := call.Allows(access, prefix+"*"); err != nil {
		return nil, err
	}
	c, err := load(call.Context(), d.backend)
	if err != nil {
		return nil, err
	}
	names := []string{}
	for _, r := range c.records {
		if strings.HasPrefix(r.Name, prefix) {
			names = append(names, r.Name)
		}
	}
	return names, nil
}

func (d *Dispatcher) servePreviewSources(call *server.Call) (int, any, error) {
	sources, err := d.previewRecords(call, readAccess)
	return http.StatusOK, wire.PreviewSources{Sources: sources}, err
}

// serveForgetPreview deletes the records of a preview. Without pinning they would stay for ever.
func (d *Dispatcher) serveForgetPreview(call *server.Call) (int, any, error) {
	names, err := d.previewRecords(call, server.Admin)
	if err != nil {
		return 0, nil, err
	}
	for _, name := range names {
		_, err := apply(call.Context(), d.backend, &proto.Document{Table: Table, Key: recordPrefix + name, Delete: true})
		if err != nil && errs.CodeOf(err) != errs.NotFound {
			return 0, nil, err
		}
	}
	d.reconcileEverywhere(call.Context()) // the worker of a deleted subscription could create its topic again
	return http.StatusNoContent, nil, nil
}
