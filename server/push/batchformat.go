package push

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"io"
	"mime"
	"net/http"
	"strings"
	"time"
	"unicode/utf8"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/server/wire"
)

const mediaCloudEventsBatch = "application/cloudevents-batch+json"

// resultsBytesMax bounds the response to a batch.
const resultsBytesMax = 1 << 20

// batchEvent is a message in the JSON format of CloudEvents. Its attributes are the ce- headers of a single push.
type batchEvent struct {
	SpecVersion   string `json:"specversion"`
	Type          string `json:"type"`
	Source        string `json:"source"`
	ID            string `json:"id"`
	Time          string `json:"time"`
	Topic         string `json:"vqsqueuename"`
	Group         string `json:"vqsconsumergroup"`
	MessageID     string `json:"vqsmessageid"`
	Region        string `json:"vqsregion"`
	DeliveryCount uint32 `json:"vqsdeliverycount"`
	Handoffs      uint16 `json:"vqsexperimentalhandoffcount,omitempty"`
	ExpiresAt     string `json:"vqsexpiresat,omitempty"`
	Key           string `json:"tercetkey,omitempty"`
	TraceParent   string `json:"traceparent,omitempty"`
	TraceState    string `json:"tracestate,omitempty"`
	// Headers is a JSON object in a string, because an attribute cannot be an object.
	Headers     string `json:"tercetheaders,omitempty"`
	ContentType string `json:"datacontenttype"`
	// Data is a json.RawMessage or a string.
	Data       any     `json:"data,omitempty"`
	DataBase64 *[]byte `json:"data_base64,omitempty"`
}

func (b *batch) event(d *engine.Delivery) batchEvent {
	id, topic, group := b.d.sealer.Load().MessageID(d.ID), b.lane.topic, b.feed.sub.Group
	e := batchEvent{
		SpecVersion: "1.0", Type: eventV2Beta, Source: "/topic/" + topic + "/consumer/" + group, ID: id, Time: timeText(d.PublishedAt),
		Topic: topic, Group: group, MessageID: id, Region: b.d.region, DeliveryCount: d.Count, ExpiresAt: timeText(d.ExpiresAt),
		Handoffs: d.Handoffs, Key: engine.MessageKey(d.Headers), ContentType: cmp.Or(d.ContentType, wire.MediaOctets),
	}
	if len(d.Headers) > 0 {
		headers := make(map[string]string, len(d.Headers))
		for _, h := range d.Headers {
			if earlier, repeated := headers[h.Name]; repeated {
				h.Value = earlier + ", " + h.Value
			}
			headers[h.Name] = h.Value
		}
		text, _ := json.Marshal(headers) // strings always encode
		e.Headers, e.TraceParent, e.TraceState = string(text), headers["traceparent"], headers["tracestate"]
	}
	media, params, _ := mime.ParseMediaType(e.ContentType)
	text := utf8.Valid(d.Body) && (params["charset"] == "" || strings.EqualFold(params["charset"], "utf-8"))
	switch {
	case !b.inline(d):
	case text && (media == wire.MediaJSON || strings.HasSuffix(media, "+json")) && embeddable(d.Body):
		e.Data = json.RawMessage(d.Body)
	case text && strings.HasPrefix(media, "text/"):
		e.Data = string(d.Body)
	default:
		e.DataBase64 = new(append([]byte{}, d.Body...)) // not nil, which would encode as null
	}
	return e
}

// embeddable reports whether a body is JSON that is still valid as the data of an event in a batch: parsers limit the depth.
func embeddable(body []byte) bool {
	return json.Valid(append(append([]byte("[["), body...), "]]"...)) && json.Valid(body)
}

func (b *batch) request(ctx context.Context, now time.Time) (*http.Request, error) {
	events := make([]batchEvent, len(b.messages))
	for i := range b.messages {
		events[i] = b.event(&b.messages[i])
	}
	var body bytes.Buffer
	encoder := json.NewEncoder(&body)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(events); err != nil {
		return nil, err
	}
	// The webhook ID is new for each request, because the same messages may be grouped differently the next time.
	e := event{sub: b.feed.sub, url: b.feed.http.url, agent: b.d.agent, id: "batch_" + rand.Text(), now: now}
	return e.signed(ctx, http.Header{"Content-Type": {mediaCloudEventsBatch}}, body.Bytes())
}

// result is what becomes of a message: it is acknowledged, or retried after delay.
type result struct {
	acknowledged bool
	delay        time.Duration
	reason       string
}

// judge reads the response to a batch. The answer has a reason if any message is without a result, or if all have failed.
func (b *batch) judge(res *http.Response, err error, now time.Time) (answer, map[string]result) {
	if err != nil || res.StatusCode/100 != 2 {
		return judge(res, err, now), nil
	}
	defer res.Body.Close()
	text, err := io.ReadAll(io.LimitReader(res.Body, resultsBytesMax))
	if err != nil {
		return judgeError(err), nil
	}
	var document struct {
		Results []struct {
			ID, Status, Error string
			RetryAfterSeconds *int64
		}
	}
	a := answer{kind: "2xx"}
	if res.StatusCode != http.StatusNoContent && json.Unmarshal(text, &document) != nil {
		a.reason = `the response to a batch must be 204 or {"results":[…]}, not: ` + clean(text)
		return a, nil
	}
	results := make(map[string]result, len(b.messages))
	for _, r := range document.Results {
		if r.Status == "ack" {
			if _, repeated := results[r.ID]; !repeated { // of contradictory results, a retry wins
				results[r.ID] = result{acknowledged: true}
			}
			continue
		}
		seconds := b.feed.sub.RetryAfter
		if r.RetryAfterSeconds != nil {
			seconds = min(max(*r.RetryAfterSeconds, 0), retryAfterMax)
		}
		reason := cmp.Or(clean([]byte(r.Error)), "the endpoint asked for a retry")
		if r.Status != "retry" {
			reason = `the status of a result must be "ack" or "retry", not: ` + clean([]byte(r.Status))
		}
		results[r.ID] = result{delay: time.Duration(seconds) * time.Second, reason: reason}
	}
	sealer, succeeded, failure := b.d.sealer.Load(), false, ""
	for i := range b.messages {
		id := sealer.MessageID(b.messages[i].ID)
		if res.StatusCode == http.StatusNoContent {
			results[id] = result{acknowledged: true}
		}
		r, ok := results[id]
		if !ok {
			a.reason = "the response has no result for the message"
		}
		succeeded, failure = succeeded || r.acknowledged, cmp.Or(failure, r.reason)
	}
	if !succeeded {
		a.reason = cmp.Or(a.reason, failure)
	}
	return a, results
}
