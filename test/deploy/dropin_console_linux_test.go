//go:build !portable

package deploy

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
)

// testDropInHTTP reads the console and the gauges from another container, with and without a Valkey password.
func testDropInHTTP(t *testing.T) {
	command(t, docker+"network create monitored")
	runContainer(t, "scraper", "--network monitored "+busybox)
	for name, options := range map[string]string{"with-password": " --requirepass secret", "without-password": ""} {
		in := startDropIn(t, name, "--network monitored -e TERCET_HTTP=0.0.0.0:7300 "+dropIn+options)
		get := docker + "exec scraper wget -q -O- http://" + name + ":7300"
		wantRefused := func() {
			for _, path := range []string{"/metrics", "/v1/job-queues/metrics", "/v1/topics", "/v1/tokens"} {
				_, err := try(nil, words(get+path)...)
				wantText(t, err, "401")
			}
		}
		wantRefused()
		token := regexp.MustCompile(`tct_\S+`).FindString(command(t, in+"tercet token create viewer --scope monitor"))
		command(t, docker+"restart", name)
		await(t, "tercet_node_info", get+"/metrics --header", "Authorization: Bearer "+token)
		command(t, in+"valkey-cli -a secret SADD queues mail")
		command(t, in+"valkey-cli -a secret LPUSH queue:mail", `{"class": "Mail", "jid": "1", "queue": "mail", "args": []}`)
		await(t, `queue="queue:mail",state="waiting"} 1`,
			get+"/v1/job-queues/metrics?queue=queue:mail --header", "Authorization: Bearer "+token)
		wantText(t, command(t, get+"/"), "<html")
		command(t, in+"tercet token revoke viewer --open")
		wantRefused()
	}
}

// testDropInDoctor follows doctor's advice for a port without a password.
func testDropInDoctor(t *testing.T) {
	const start = "-v advised:/data " + dropIn + " valkey-server "
	in := startDropIn(t, "unadvised", start)
	command(t, in+"valkey-cli SET key kept")
	var advice string
	for _, line := range []string{"tercet doctor", "tercet doctor --production"} {
		advice = fmt.Sprint(try(nil, words(in+line)...))
		wantText(t, advice, "--requirepass")
		if strings.Contains(advice, "user set") {
			t.Errorf("%s:\n%s", line, advice)
		}
	}
	wantText(t, advice, "TERCET_TLS_CERT", "TERCET_DRAIN_GRACE")
	command(t, docker+"stop unadvised")

	in = startDropIn(t, "advised", start+regexp.MustCompile(`--requirepass \w+`).FindString(advice))
	command(t, docker+"restart advised")
	await(t, "kept", in+"valkey-cli -a PASSWORD GET key")
	wantText(t, command(t, in+"tercet doctor"), "required on every client port")
}
