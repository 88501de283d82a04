package admin

import (
	"context"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// showRetention handles GET /v1/topics/{topic}/retention. A publisher needs it to choose a retention, and may not read the topic's counters.
func showRetention(x *request.Context) (any, *errs.Error) {
	return inSlot(x, func(ctx context.Context) (any, *errs.Error) {
		t, e := x.QueryTopic(ctx)
		if e != nil {
			return nil, e
		}
		return wire.TopicRetention{
			RetentionDefaultSeconds: int64(t.Settings.RetentionDefault / time.Second),
			RetentionMaxSeconds:     int64(t.Settings.RetentionMax / time.Second),
		}, nil
	})
}
