package upgrade

import (
	"fmt"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// populateLevel6 adds a function library, a retiring subscription and messages that a group has set aside.
func (d *dataset) populateLevel6(s *session) {
	x := d.expand
	library := fmt.Sprintf("#!lua name=%[1]s\nredis.register_function('%[1]s', function(keys) return redis.call('GET', keys[1]) end)", d.Name)
	if err := s.resp.Do(s.t.Context(), s.resp.B().FunctionLoad().FunctionCode(library).Build()).Error(); err != nil {
		s.t.Fatal(err)
	}
	subscribe := func(fields string) string {
		created := s.call("POST /v1/subscriptions", x(`{"consumerGroup":"hook","url":"https://app.invalid/hook","paused":true,`+fields+`}`))
		return decode[struct{ ID string }](s.t, created).ID
	}

	retiring := subscribe(`"topic":"$retiring","deploymentId":"$pruned","retryAfterMaxSeconds":600`)
	s.publish(x("$retiring"), "left", "Vqs-Deployment-Id", x("$pruned"))
	s.call("POST /v1/subscriptions/"+retiring+"/retire", "")

	s.publish(x("$aside"), "earlier", "Vqs-Deployment-Id", x("$old"), "Tercet-Key", "k")
	subscribe(`"topic":"$aside","deploymentId":"$new","ordered":true`)
	s.publish(x("$aside"), "later", "Vqs-Deployment-Id", x("$old"), "Tercet-Key", "k")
	s.publish(x("$aside"), "own", "Vqs-Deployment-Id", x("$new"), "Tercet-Key", "k")

	d.reads = append(d.reads, "FCALL "+d.Name+" 1 $string", "FUNCTION LIST WITHCODE LIBRARYNAME "+d.Name,
		"GET /v1/topics/$retiring/groups", "GET /v1/topics/$aside/groups")
}

func (d *dataset) useLevel6(s *session) {
	x := d.expand
	of := func(deployment string) map[string]string {
		return map[string]string{"Vqs-Deployment-Id": x(deployment)}
	}
	s.drain(x("$aside"), "hook", of("$new"), "own")
	s.drain(x("$aside"), "hook", of("$old"), "earlier", "later")
	s.drain(x("$retiring"), "hook", of("$pruned"), "left")
}

// useLevel6Later runs two hours of cluster time after useLevel6.
func (d *dataset) useLevel6Later(s *session) {
	harness.Until(s.t, time.Minute, "the retiring subscription to be deleted", func() error {
		for _, sub := range decode[struct{ Subscriptions []wire.Subscription }](s.t, s.call("GET /v1/subscriptions", "")).Subscriptions {
			if sub.Topic == d.expand("$retiring") {
				return fmt.Errorf("%+v", sub)
			}
		}
		return nil
	})
}

// setKeyTime makes key time differ from cluster time by an outage. It then moves the date 50 years ahead, so that the age of the
// test data does not count as downtime.
func setKeyTime(t *testing.T, n *harness.Node) {
	const outage = 3 * time.Second
	connect(t, n).command(fmt.Sprint("SET outage 1 PX ", (outage - time.Second).Milliseconds()))
	n.Kill()
	time.Sleep(outage)
	n.Start()
	n.WaitReady()
	s := connect(t, n)
	if s.command("EXISTS outage") != int64(0) {
		t.Fatal("the outage was not counted")
	}
	for range 5 {
		s.call("POST /v1/clock/advance", fmt.Sprintf(`{"seconds":%d,"waitSeconds":0}`, 10*365*86400))
	}
}
