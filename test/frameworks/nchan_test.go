//go:build integration

package frameworks

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"tercet.dev/tercet/test/harness"
)

const nchanConfig = `load_module /usr/lib/nginx/modules/ngx_nchan_module.so;
daemon off;
pid nginx.pid;
error_log stderr notice;
events {}
http {
	access_log off;
	client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
	upstream tercet { nchan_redis_server redis://%s; }
	server {
		listen %s;
		location / { nchan_pubsub; nchan_channel_id news; nchan_redis_pass tercet; }
	}
}`

// TestNchan publishes at one nginx and subscribes at another, which know different nodes.
func TestNchan(t *testing.T) {
	for _, mode := range []string{"standalone", "cluster"} {
		t.Run(mode, func(t *testing.T) {
			followers, _ := harness.Start(t, harness.Options{Args: []string{"--valkey-mode", mode}}).Followers()
			publish := func(address, text string) string {
				reply, _ := exec.Command("curl", "-sS", "-m", "5", "-d", text, address).CombinedOutput()
				return string(reply)
			}
			var servers []string
			for _, n := range followers {
				dir, address := t.TempDir(), harness.FreeAddr(t)
				if err := os.WriteFile(filepath.Join(dir, "nginx.conf"), fmt.Appendf(nil, nchanConfig, n.Valkey, address), 0o600); err != nil {
					t.Fatal(err)
				}
				p := harness.StartProcess(t, filepath.Join(dir, "log"), "", nil, "/usr/sbin/nginx", "-e", "stderr", "-p", dir, "-c", "nginx.conf")
				t.Cleanup(func() {
					killGroup(p)
					if t.Failed() {
						t.Logf("%.4000s", p.Log())
					}
				})
				awaitText(t, "queued messages", func() string { return publish(address, "stored") })
				servers = append(servers, address)
			}
			events := harness.StartProcess(t, filepath.Join(t.TempDir(), "log"), "", nil,
				"curl", "-sSN", "-H", "Accept: text/event-stream", servers[1])
			awaitText(t, "data: stored", events.Log)
			publish(servers[0], "live")
			awaitText(t, "data: live", events.Log)
		})
	}
}
