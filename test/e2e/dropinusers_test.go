package e2e

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// The first start has the arguments of Testcontainers' withUsername.
func TestUserDirectiveOfTheValkeyImage(t *testing.T) {
	testenv.Integration(t)
	dir := t.TempDir()
	for _, c := range []struct{ directive, admitted, refused string }{
		{`--user "app" on >secret ~* +@all`, "app", "next"},
		{`--user next on >secret ~* +@all`, "next", "app"},
	} {
		port := fmt.Sprint(harness.FreePorts(t, 1))
		node := harness.StartProcess(t, filepath.Join(t.TempDir(), "log"), dir, []string{"TERCET_IN_IMAGE=true"},
			harness.Binary(t), "valkey-server", `--requirepass "a b"`, c.directive, "--bind 127.0.0.1", "--port", port, "--dir", dir)
		harness.Until(t, time.Minute, "the start", func() error {
			if log := node.Log(); !strings.Contains(log, "Ready to accept connections") {
				return errors.New(log)
			}
			return nil
		})
		for login, want := range map[[2]string]bool{
			{c.admitted, "secret"}: true, {"default", "a b"}: true, {c.admitted, "a b"}: false, {"default", ""}: false, {c.refused, "secret"}: false,
		} {
			if reply, err := resptest.Dial(t, "127.0.0.1:"+port).Do("AUTH", login[0], login[1]); (reply.Text == "OK") != want {
				t.Errorf("with %s, AUTH %q: %v, %v", c.directive, login, reply, err)
			}
		}
		node.Kill()
	}
}
