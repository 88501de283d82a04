package upgrade

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// A dataset is one copy of every kind of state. All its names start with Name.
type dataset struct {
	Name string
	// Receipt is the receipt handle of a lease that is still valid.
	Receipt string
	// Level is the feature level at which it was written. It has the kinds of state of that level.
	Level int
	// Holder is the receipt handle of a delivery that a message was coalesced into.
	Holder string
	// Cancelled is the receipt handle of a delivery that was cancelled.
	Cancelled string
	// Responses maps read-only requests to what the released binary returned.
	Responses map[string]any
	// reads are further requests to record.
	reads []string
}

const (
	password      = "correct-horse"
	signingSecret = "0123456789abcdef0123456789abcdef"
)

// orders are the bodies in a dataset's main topic. The engine copies small ones into a pack, leaves those of 16 KiB or
// more in the WAL segment, and replicates those above 1 MiB in parts.
var orders = []string{
	"acknowledged", "leased", "released", "", "\x00\xff\r\n", strings.Repeat("segment ", 5<<10), strings.Repeat("in parts ", 150<<10),
	"batch 1", "batch 2", "keyed",
}

func (d *dataset) expand(s string) string { return strings.ReplaceAll(s, "$", d.Name+"-") }

func (d *dataset) token() string { return d.expand("$scoped-token-0123456789abcdef") }

// createAdmin creates the first token. From then on, every request needs one.
func createAdmin(s *session) {
	s.call("POST /v1/tokens?allowOpenValkey=true", fmt.Sprintf(`{"name":"admin","scopes":["admin","publish","receive"],"sha256":"%x"}`, sha256.Sum256([]byte(adminToken))))
}

// receive leases up to n messages for an hour.
func (s *session) receive(topic, group string, n int, header map[string]string) []harness.Delivery {
	s.t.Helper()
	ds, a := s.http.Receive(s.t.Context(), harness.Receive{Topic: topic, Group: group, Max: n, Visibility: time.Hour, Header: header})
	s.ok("receive from "+topic, a)
	return ds
}

// populate creates a dataset. "$" stands for its name.
func populate(s *session, name string) *dataset {
	d := &dataset{Name: name, Level: featureLevel(s)}
	x := d.expand
	call := func(request, body string) { s.t.Helper(); s.call(x(request), x(body)) }

	call("PUT /v1/topics/$orders", `{"retentionDefaultSeconds":604800,"depthMax":1000}`)
	for _, body := range orders[:7] {
		s.publish(x("$orders"), body, "Content-Type", "text/plain", "X-Tenant", "acme", "Traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
	}
	_, a := s.http.Batch(s.t.Context(), x("$orders"), [][]byte{[]byte(orders[7]), []byte(orders[8])}, nil)
	s.ok("batch", a)
	s.publish(x("$orders"), orders[9], "Vqs-Idempotency-Key", "key")
	s.publish(x("$orders"), "duplicate", "Vqs-Idempotency-Key", "key")
	leased := s.receive(x("$orders"), "billing", 3, nil)
	call("DELETE /api/v3/topic/$orders/consumer/billing/lease/"+leased[0].Receipt, "")
	d.Receipt = leased[1].Receipt
	call("PATCH /api/v3/topic/$orders/consumer/billing/lease/"+leased[2].Receipt, `{"release":true,"visibilityTimeoutSeconds":3600,"reason":"try later"}`)
	call("PUT /v1/topics/$orders/groups/late", `{"start":{"at":"end"},"settings":{"paused":true,"maxConcurrency":4,"initialDelaySeconds":5}}`)

	call("PUT /v1/topics/$failing/groups/g", `{"settings":{"maxDeliveries":1,"park":true,"parkedRetentionSeconds":2592000}}`)
	s.publish(x("$failing"), "poison")
	call("PATCH /api/v3/topic/$failing/consumer/g/lease/"+s.receive(x("$failing"), "g", 1, nil)[0].Receipt, `{"release":true,"visibilityTimeoutSeconds":0,"reason":"cannot parse"}`)

	s.publish(x("$delayed"), "due", "Vqs-Delay-Seconds", "1")
	s.publish(x("$delayed"), "delayed", "Vqs-Delay-Seconds", "3600")
	call("PATCH /v1/topics/$delayed/messages/"+s.publish(x("$delayed"), "moved", "Vqs-Delay-Seconds", "80000"), `{"delaySeconds":4000}`)
	call("DELETE /v1/topics/$delayed/messages/"+s.publish(x("$delayed"), "cancelled", "Vqs-Delay-Seconds", "3600"), "")

	s.publish(x("$deployed"), "blue", "Vqs-Deployment-Id", "blue")
	s.publish(x("$deployed"), "green", "Vqs-Deployment-Id", "green")

	s.publish(x("$expired"), "expired", "Vqs-Retention-Seconds", "60")
	s.publish(x("$purged"), "purged")
	call("POST /v1/topics/$purged/purge", "")
	s.publish(x("$deleted"), "deleted")
	call("DELETE /v1/topics/$deleted", "")
	call("PUT /v1/topics/$dropping", `{"dropAcknowledged":true}`)
	s.publish(x("$dropping"), "dropped")
	s.publish(x("$dropping"), "kept")
	call("DELETE /api/v3/topic/$dropping/consumer/g/lease/"+s.receive(x("$dropping"), "g", 1, nil)[0].Receipt, "")

	s.publish(x("$pushed"), "pushed")
	// Paused, so that nothing is sent to the URL.
	call("POST /v1/subscriptions", `{"topic":"$pushed","consumerGroup":"hook","url":"https://app.invalid/hook","paused":true,"maxDeliveries":7,`+
		`"secret":"whsec_`+base64.StdEncoding.EncodeToString([]byte(signingSecret))+`"}`)
	call("POST /v1/tokens", fmt.Sprintf(`{"name":"$scoped","scopes":["publish:$deployed"],"limits":{"requestsPerSecond":500},"sha256":"%x"}`, sha256.Sum256([]byte(d.token()))))

	for _, line := range []string{
		"XADD $stream 1-1 f one", "XADD $stream 2-1 f two g more", "XADD $stream 3-1 f three", "XADD $stream 4-1 f four",
		"XADD $stream 5-1 f " + strings.Repeat("large", 700<<10), "XADD $stream 6-1 f six", "XTRIM $stream MINID 2", "XDEL $stream 4-1",
		"XGROUP CREATE $stream workers 0", "XREADGROUP GROUP workers alice COUNT 2 STREAMS $stream >", "XCLAIM $stream workers bob 0 3-1",
		"XGROUP CREATECONSUMER $stream workers carol", "TERCET SETGROUP $stream workers MAXDELIVERIES 9", "XSETID $stream 9-9",
		"XADD $idempotent IDMP producer 1 * f v", "XADD $source 1-1 f v", "COPY $source $copy", "RENAME $source $renamed", "EXPIRE $renamed 500000",
		"SET $string value", "SET $volatile value EX 3600", "ACL SETUSER $user on >" + password + " ~$string +@read +@connection",
	} {
		s.command(x(line))
	}
	if d.Level >= feature.Level3 {
		d.populateKeyed(s)
		for _, db := range databases {
			d.writeKeys(s, db)
		}
		call("POST /v1/subscriptions", `{"topic":"$batched","consumerGroup":"hook","url":"https://app.invalid/batch","paused":true,"batchSize":50,"ordered":true}`)
		call("POST /v1/tokens", fmt.Sprintf(`{"name":"$monitor","scopes":["monitor"],"sha256":"%x"}`, sha256.Sum256([]byte(x("$monitor")))))
	}
	if d.Level >= feature.Level4 {
		d.populateLevel4(s)
	}
	if d.Level >= feature.Level5 {
		d.populateLevel5(s)
	}
	if d.Level >= feature.Level6 {
		d.populateLevel6(s)
	}
	if d.Level >= feature.Level7 {
		d.populateLevel7(s)
	}
	if d.Level >= feature.Level8 {
		d.populateLevel8(s)
	}
	if d.Level >= feature.Level9 {
		d.populateLevel9(s)
	}
	if d.Level >= feature.Level10 {
		d.populateLevel10(s)
	}
	s.call("POST /v1/clock/advance", `{"seconds":120,"waitSeconds":0}`)
	return d
}

// record stores the node's responses to requests that show the whole dataset and change nothing.
func (d *dataset) record(s *session) {
	// A release may answer an advance of its clock before it has moved the messages that became due.
	harness.Until(s.t, time.Minute, "the due message", func() error {
		list := decode[struct{ Messages []any }](s.t, s.call(d.expand("GET /v1/topics/$delayed/messages?state=delayed"), ""))
		if len(list.Messages) > 2 {
			return fmt.Errorf("still delayed: %v", list.Messages)
		}
		return nil
	})
	requests := []string{
		"GET /v1/topics/$orders/groups/billing?rates=false", "GET /v1/topics/$failing/groups/g/parked", "GET /v1/topics/$delayed/messages?state=delayed",
		"GET /v1/topics/$orders/messages?group=billing&state=leased", "GET /v1/topics/$orders/messages?group=billing&state=waiting",
		"GET /v1/topics/$orders/messages?from=6", "GET /v1/topics/$orders/messages?from=7",
		"GET /v1/subscriptions", "GET /v1/tokens", "GET /v1/acl/users/$user", "GET /v1/cluster/authority",
		"XINFO STREAM $stream", "XINFO GROUPS $stream", "XINFO CONSUMERS $stream workers", "XPENDING $stream workers", "TERCET GETGROUP $stream workers",
		"XRANGE $stream - +", "XRANGE $idempotent - +", "XRANGE $copy - +", "XRANGE $renamed - +", "EXISTS $source $deleted", "GET $string", "GET $volatile",
	}
	topics := []string{"orders", "failing", "delayed", "deployed", "expired", "purged", "dropping", "pushed"}
	if d.Level >= feature.Level3 {
		topics = append(topics, "ordered", "fair", "coalesced", "handed", "held")
		for _, db := range databases {
			for _, read := range keyReads {
				requests = append(requests, fmt.Sprintf("db%d %s", db, read))
			}
		}
	}
	if d.Level >= feature.Level4 {
		requests, topics = append(requests, level4Reads...), append(topics, level4Topics...)
	}
	for _, topic := range topics {
		for _, part := range []string{"", "/groups", "/messages"} {
			requests = append(requests, "GET /v1/topics/$"+topic+part)
		}
	}
	d.Responses = map[string]any{}
	for _, request := range append(requests, d.reads...) {
		d.Responses[d.expand(request)] = s.observe(d.expand(request))
	}
}

// observe returns the response to an HTTP request or Valkey command in the form in which it is recorded. A command may start
// with its database, as in "db9 GET k".
func (s *session) observe(request string) any {
	s.t.Helper()
	var db int
	if _, err := fmt.Sscanf(request, "db%d", &db); err == nil {
		s = s.inDatabase(db)
		defer s.resp.Close()
		_, request, _ = strings.Cut(request, " ")
	}
	if strings.HasPrefix(request, "GET /") {
		return normalize(decode[any](s.t, s.call(request, "")))
	}
	return normalize(decode[any](s.t, encode(s.t, s.command(request))))
}

// normalize replaces long strings and collections by their hashes and removes the fields that depend on the time of the
// request or are only in memory.
func normalize(v any) any {
	if r := reflect.ValueOf(v); (r.Kind() == reflect.Slice || r.Kind() == reflect.Map) && r.Len() > 200 {
		return fmt.Sprintf("%d elements, SHA-256 %x", r.Len(), sha256.Sum256(fmt.Append(nil, v)))
	}
	switch v := v.(type) {
	case string:
		if len(v) > 200 {
			return fmt.Sprintf("%d bytes, SHA-256 %x", len(v), sha256.Sum256([]byte(v)))
		}
	case []any:
		for i := range v {
			v[i] = normalize(v[i])
		}
	case map[string]any:
		for key := range v {
			v[key] = normalize(v[key])
		}
		for _, key := range []string{"idle", "inactive", "parkedAt", "lastLostAt", "by", "leasedAt", "leasedUntil", "nextAt", "endedAt"} {
			delete(v, key)
		}
		if state := v["state"]; v["group"] != nil && (state == "lost" || state == "acknowledged") {
			return map[string]any{"state": state, "reason": v["reason"]} // the rest of a timeline is only in the leader's memory
		}
		if _, parked := v["reason"]; parked {
			delete(v, "expiresAt") // converted from cluster time, so it moves by the downtime
		}
	}
	return v
}

// compare fails the test unless the node still returns the recorded responses. New fields are allowed.
func (d *dataset) compare(s *session) {
	s.t.Helper()
	downtime := d.downtimeMax(s)
	for _, request := range slices.Sorted(maps.Keys(d.Responses)) {
		for _, difference := range differences(downtime, "", d.Responses[request], s.observe(request)) {
			s.t.Errorf("%s: %s: %s", s.node.ID, request, difference)
		}
	}
}

// downtimeMax bounds how far outages may have postponed the reported expiries: by the time since the dataset's last
// publish, and not at all below level 10.
func (d *dataset) downtimeMax(s *session) time.Duration {
	var last time.Time
	for _, response := range d.Responses {
		var list struct {
			Messages []struct{ Timestamp time.Time }
		}
		if json.Unmarshal(encode(s.t, response), &list) != nil {
			continue
		}
		for _, m := range list.Messages {
			if m.Timestamp.After(last) {
				last = m.Timestamp
			}
		}
	}
	if featureLevel(s) < feature.Level10 || last.IsZero() {
		return 0
	}
	return decode[wire.Cluster](s.t, s.call("GET /v1/cluster", "")).VirtualTime.Sub(last)
}

// differences lists where got lacks or changes something of want. An expiry may be later by up to downtime.
func differences(downtime time.Duration, path string, want, got any) (all []string) {
	switch want := want.(type) {
	case map[string]any:
		if got, ok := got.(map[string]any); ok {
			// Below level 11, the messages that wait for their keys count as ready.
			if held, ok := got["held"].(float64); ok && want["held"] == nil {
				got["ready"], got["oldestAt"] = got["ready"].(float64)+held, want["oldestAt"]
			}
			for key := range want {
				all = append(all, differences(downtime, path+"."+key, want[key], got[key])...)
			}
			return all
		}
	case []any:
		if got, ok := got.([]any); ok && len(got) == len(want) {
			for i := range want {
				all = append(all, differences(downtime, fmt.Sprintf("%s[%d]", path, i), want[i], got[i])...)
			}
			return all
		}
	default:
		// Levels below 10 cannot tell a `park` that is off from one that is not set.
		unset := strings.HasSuffix(path, ".park") && (want == false && got == nil || want == "no" && got == "default")
		was, _ := time.Parse(time.RFC3339, fmt.Sprint(want))
		is, _ := time.Parse(time.RFC3339, fmt.Sprint(got))
		postponed := strings.HasSuffix(path, ".expiresAt") && is.After(was) && is.Sub(was) <= downtime && is.After(time.Now())
		if want == got || unset || postponed {
			return nil
		}
	}
	return []string{fmt.Sprintf("%s is %v, and was %v", path, got, want)}
}

// consume receives and acknowledges messages until none is left, and returns their bodies.
func (s *session) consume(topic, group string, header map[string]string) (got []string) {
	s.t.Helper()
	for ds := s.receive(topic, group, 10, header); len(ds) > 0; ds = s.receive(topic, group, 10, header) {
		for _, d := range ds {
			got = append(got, string(d.Body))
			s.ok("acknowledge", s.http.Ack(s.t.Context(), topic, group, d.Receipt))
		}
	}
	return got
}

// drain fails the test unless consume returns the given bodies.
func (s *session) drain(topic, group string, header map[string]string, want ...string) {
	s.t.Helper()
	if got := s.consume(topic, group, header); !slices.Equal(got, want) {
		s.t.Errorf("group %s of %s received %.20q, want %.20q", group, topic, got, want)
	}
}

// use checks the state that no read-only request shows, by using it. It changes the datasets.
func use(s *session, datasets ...*dataset) {
	for _, d := range datasets {
		d.useMessages(s)
		d.useCredentials(s)
		d.useSubscription(s)
		if d.Level >= feature.Level3 {
			d.useKeyed(s)
			d.useValkey(s, 1)
		}
		if d.Level >= feature.Level4 {
			d.useLevel4(s)
		}
		if d.Level >= feature.Level5 {
			d.useLevel5(s)
		}
		if d.Level >= feature.Level6 {
			d.useLevel6(s)
		}
		if d.Level >= feature.Level7 {
			d.useLevel7(s)
		}
		if d.Level >= feature.Level8 {
			d.useLevel8(s)
		}
		if d.Level >= feature.Level9 {
			d.useLevel9(s)
		}
		if d.Level >= feature.Level10 {
			d.useLevel10(s)
		}
	}
	s.call("POST /v1/clock/advance", `{"seconds":7200,"waitSeconds":0}`)
	for _, d := range datasets {
		x := d.expand
		s.drain(x("$orders"), "billing", nil, "released")
		s.drain(x("$delayed"), "g", nil, "delayed", "moved")
		if n := s.command(x("EXISTS $volatile $small:string $large:list")); n != int64(0) {
			s.t.Errorf("%d keys of %s have not expired", n, d.Name)
		}
		if d.Level >= feature.Level3 {
			d.useKeyedAfterLeases(s)
		}
		if d.Level >= feature.Level4 {
			d.useLevel4Later(s)
		}
		if d.Level >= feature.Level6 {
			d.useLevel6Later(s)
		}
		if d.Level >= feature.Level8 {
			d.useLevel8Later(s)
		}
		if d.Level >= feature.Level9 {
			d.useLevel9Later(s)
		}
		if d.Level >= feature.Level10 {
			d.useLevel10Later(s)
		}
	}
}

func (d *dataset) useMessages(s *session) {
	x := d.expand
	s.publish(x("$orders"), "duplicate", "Vqs-Idempotency-Key", "key")
	s.drain(x("$orders"), "new", nil, orders...)
	s.drain(x("$orders"), "billing", nil, orders[3:]...)
	s.ok("acknowledge with an old receipt handle", s.http.Ack(s.t.Context(), x("$orders"), "billing", d.Receipt))
	s.drain(x("$failing"), "g", nil)
	s.call(x("POST /v1/topics/$failing/groups/g/parked/redrive"), `{"all":true}`)
	s.drain(x("$failing"), "g", nil, "poison")
	s.drain(x("$delayed"), "g", nil, "due")
	s.drain(x("$deployed"), "g", map[string]string{"Vqs-Deployment-Id": "green"}, "green")
	s.drain(x("$dropping"), "new", nil, "kept")

	s.command(x("XADD $idempotent IDMP producer 1 * f v"))
	for line, want := range map[string]int64{"XLEN $idempotent": 1, "XACK $stream workers 2-1 3-1": 2, "PERSIST $renamed": 1} {
		if got := s.command(x(line)); got != want {
			s.t.Errorf("%s: %v, want %d", x(line), got, want)
		}
	}
}

func (d *dataset) useCredentials(s *session) {
	for topic, want := range map[string]int{"$deployed": http.StatusCreated, "$orders": http.StatusForbidden} {
		if p := s.http.Publish(s.t.Context(), d.expand(topic), nil, map[string]string{"Authorization": "Bearer " + d.token()}); p.Status != want {
			s.t.Errorf("publish to %s with the scoped token: %v, want %d", d.expand(topic), p.Answer, want)
		}
	}
	user, err := dialValkey(s.node, d.expand("$user"), password)
	if err != nil {
		s.t.Fatalf("log in as %s: %v", d.expand("$user"), err)
	}
	defer user.Close()
	for key, allowed := range map[string]bool{"$string": true, "$volatile": false} {
		if err := user.Do(s.t.Context(), user.B().Get().Key(d.expand(key)).Build()).Error(); (err == nil) != allowed {
			s.t.Errorf("GET %s as %s: %v", d.expand(key), d.expand("$user"), err)
		}
	}
}

// useSubscription points the subscription at a real endpoint, which keeps its signing secret.
func (d *dataset) useSubscription(s *session) {
	signed := make(chan bool, 1)
	endpoint := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		mac := hmac.New(sha256.New, []byte(signingSecret))
		fmt.Fprintf(mac, "%s.%s.", r.Header.Get("Webhook-Id"), r.Header.Get("Webhook-Timestamp"))
		io.Copy(mac, r.Body)
		select {
		case signed <- r.Header.Get("Webhook-Signature") == "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)):
		default:
		}
	}))
	defer endpoint.Close()
	created := s.call("POST /v1/subscriptions", d.expand(`{"topic":"$pushed","consumerGroup":"hook","url":"`+endpoint.URL+`"}`))
	select {
	case ok := <-signed:
		if !ok {
			s.t.Error("the push is not signed with the stored secret")
		}
	case <-time.After(harness.Patience(10 * time.Second)):
		s.t.Errorf("nothing was pushed from %s", d.expand("$pushed"))
	}
	s.call("DELETE /v1/subscriptions/"+decode[struct{ ID string }](s.t, created).ID, "")
}
