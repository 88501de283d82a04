package timing

import (
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

// A subject is a cluster that is filled by a shape. Its topic t has a message for each member, with a tenth of that many keys, and the groups
// g, fair, ranked and idle. For every ten members there is also a delayed message, a dead letter in g, another topic with a group, and a schedule.
type subject struct {
	b      *testing.B
	client *harness.Client
	servers
	// words has the text for each abbreviation in a request.
	words map[string]string
}

var (
	abbreviation = regexp.MustCompile(`^[TGQ]|\{\w+\}`)
	// remembered finds the fields that later requests use.
	remembered = map[string]*regexp.Regexp{"{sent}": regexp.MustCompile(`^\{"messageId":"([^"]+)`), "{receipt}": regexp.MustCompile(`"receiptHandle":"([^"]+)`)}
)

// send makes a request of operations.txt. A parameter that begins with a capital is a header.
func (s *subject) send(request string) ([]byte, error) {
	method, rest, _ := strings.Cut(request, " ")
	target, body, _ := strings.Cut(abbreviation.ReplaceAllStringFunc(rest, func(word string) string { return s.words[word] }), " ")
	header := map[string]string{"Content-Type": "application/json", "Accept": "application/json"}
	if path, query, _ := strings.Cut(target, "?"); query != "" && query[0] <= 'Z' {
		values, err := url.ParseQuery(query)
		if err != nil {
			return nil, err
		}
		for name := range values {
			header[name] = values.Get(name)
		}
		target = path
	}
	a := s.client.Do(s.b.Context(), method, target, header, strings.NewReader(body))
	if a.Status/100 != 2 {
		return nil, errors.Join(fmt.Errorf("%s: %d %.200s", request, a.Status, a.Body), a.Err)
	}
	return a.Body, nil
}

// do makes requests in order.
func (s *subject) do(requests ...string) {
	for _, request := range requests {
		body, err := s.send(request)
		if err != nil {
			s.b.Error(err)
		}
		for word, field := range remembered {
			if m := field.FindSubmatch(body); m != nil {
				s.words[word] = string(m[1])
			}
		}
	}
}

// each makes a request for each number of a range, in any order.
func (s *subject) each(format string, from, to int) {
	var requests errgroup.Group
	requests.SetLimit(64)
	for i := from; i < to; i++ {
		requests.Go(func() error {
			_, err := s.send(fmt.Sprintf(format, i))
			return err
		})
	}
	if err := requests.Wait(); err != nil {
		s.b.Fatal(err)
	}
}

// publish sends n messages to t, and returns their IDs.
func (s *subject) publish(n int, header func(i int) map[string]string) (ids []string) {
	for bodies := range slices.Chunk(slices.Repeat([][]byte{[]byte("payload")}, n), 100) {
		results, a := s.client.BatchWith(s.b.Context(), "t", bodies, func(i int) map[string]string { return header(len(ids) + i) })
		if len(results) != len(bodies) {
			s.b.Fatal(a)
		}
		for _, r := range results {
			ids = append(ids, r.MessageID)
		}
	}
	return ids
}

// settle receives n messages in g, and passes their handles to a request.
func (s *subject) settle(n int, request string) {
	for n > 0 {
		deliveries, a := s.client.Receive(s.b.Context(), harness.Receive{Topic: "t", Group: "g", Max: min(n, 10), Visibility: time.Minute})
		n -= len(deliveries)
		if len(deliveries) == 0 {
			s.b.Fatal(a)
		}
		var handles []string
		for _, d := range deliveries {
			handles = append(handles, d.Receipt)
		}
		s.do(fmt.Sprintf(request, strings.Join(handles, `","`)))
	}
}

func newSubject(b *testing.B, c *harness.Cluster, shape shape) *subject {
	s := &subject{b, c.Leader().NewClient(), serversOf(c), map[string]string{
		"T": "/v1/topics/t", "G": "/v1/topics/t/groups/g", "Q": "/api/v3/topic/t/consumer/g", "{frame}": "\x02\x00x",
	}}
	side{b: b, name: "Tercet", conn: resptest.Dial(b, c.Leader().Valkey)}.do(shape.fill()...)
	tenth, keptTenth := shape.members/10, shape.kept/10
	s.do("PUT T {}", "PUT G {}", "PUT T/groups/idle {}", `PUT T/groups/fair {"settings":{"fair":true}}`, `PUT /v1/acl/users/u {"rules":["off"]}`)
	s.do(`PUT T/groups/ranked {"settings":{"priorities":true}}`)
	s.each("PUT /v1/topics/other%d {}", 0, tenth)
	s.each("PUT /v1/topics/other%d/groups/g {}", 0, tenth)
	s.each(`PUT /v1/schedules/s%d {"topic":"spare","cron":"@yearly"}`, 0, tenth-1)
	ready := s.publish(shape.members, func(i int) map[string]string { return map[string]string{"Tercet-Key": fmt.Sprint(i % tenth)} })
	delayed := s.publish(tenth, func(int) map[string]string { return map[string]string{"Vqs-Delay-Seconds": "3600"} })
	s.words["{ready}"], s.words["{delayed}"], s.words["{dead}"] = ready[len(ready)-1], delayed[0], ready[tenth-1]
	s.settle(tenth, `POST Q/extend?Tercet-Reject=1 {"receiptHandles":["%s"],"visibilityTimeoutSeconds":0,"release":true}`)

	if deleted := tenth - keptTenth; deleted > 0 {
		s.settle(9*deleted, `POST Q/acknowledge {"receiptHandles":["%s"]}`)
		s.do(fmt.Sprintf(`POST G/parked/drop {"all":true,"max":%d}`, deleted))
		s.each("DELETE /v1/topics/other%d", keptTenth, tenth)
		s.each("DELETE /v1/schedules/s%d", keptTenth, tenth-1)
		for _, id := range delayed[keptTenth:] {
			s.do("DELETE T/messages/" + id)
		}
	}
	return s
}

func BenchmarkOperations(b *testing.B) {
	cases, _ := readCases(b, "operations.txt")
	selected, small := regexp.MustCompile(*only), map[string]time.Duration{}
	var rows []row
	for i, shape := range shapes {
		c := harness.Start(b, harness.Options{})
		s := newSubject(b, c, shape)
		for _, c := range cases {
			if !selected.MatchString(c.name) {
				continue
			}
			s.do(c.commands...)
			if b.Failed() { // the other cases still show their errors
				continue
			}
			cost := s.cost(b, func(n int) {
				for ; n > 0 && !b.Failed(); n-- {
					s.do(c.commands...)
				}
			})
			if i == 0 {
				small[c.name] = cost
			} else {
				rows = append(rows, row{c.name, shape.name, cost, small[c.name]})
			}
		}
		if b.Failed() {
			return
		}
		for _, n := range c.Nodes {
			n.Kill()
		}
	}
	report(b, "small", rows)
}
