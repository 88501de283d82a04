package workers

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/client"
	"tercet.dev/tercet/test/harness"
)

// roles are the programs that the test binary becomes when its argument names one.
var roles = map[string]func() error{"go-worker": goWorker, "go-sender": goSender, "exec-handler": execHandler}

func TestMain(m *testing.M) {
	if len(os.Args) != 2 || roles[os.Args[1]] == nil {
		harness.Main(m)
	} else if err := roles[os.Args[1]](); err != nil {
		fmt.Fprintln(os.Stderr, err)
		if errors.Is(err, client.ErrFinal) {
			os.Exit(65)
		}
		if snoozes(err) {
			os.Exit(75)
		}
		os.Exit(1)
	}
}

func testBinary(t testing.TB) string {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return self
}

func init() {
	implementations["go"] = func(t testing.TB) program {
		self := testBinary(t)
		return program{worker: []string{self, "go-worker"}, sender: []string{self, "go-sender"}, cancels: true, previewByOption: true}
	}
}

func goClient() (*client.Client, error) {
	if os.Getenv("TERCET_PREVIEW") == "" {
		os.Unsetenv("TERCET_PREVIEW") // as the option, empty means production
	}
	config, err := client.ConfigFromEnv()
	if err != nil {
		return nil, err
	}
	os.Setenv("TERCET_PREVIEW", "decoy") // only the option may move a Go program to other topics
	return client.New(config)
}

func goWorker() error {
	c, err := goClient()
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	o := client.ConsumeOptions{Start: os.Getenv("CONTRACT_START")}
	o.Concurrency, _ = strconv.Atoi(os.Getenv("CONTRACT_CONCURRENCY"))
	o.Lease, _ = time.ParseDuration(os.Getenv("CONTRACT_LEASE_SECONDS") + "s")
	o.ShutdownTimeout, _ = time.ParseDuration(os.Getenv("CONTRACT_SHUTDOWN_SECONDS") + "s")
	return c.Consume(ctx, os.Getenv("CONTRACT_TOPIC"), os.Getenv("CONTRACT_GROUP"), func(ctx context.Context, d *client.Delivery) error {
		err := callHandler(ctx, d.ID, strconv.Itoa(d.Attempt), bytes.NewReader(d.Body))
		if err != nil && d.Attempt%2 == 0 && !errors.Is(err, client.ErrFinal) && !snoozes(err) {
			panic(err) // the other way to fail
		}
		return err
	}, o)
}

func goSender() error {
	c, err := goClient()
	if err != nil {
		return err
	}
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		m := client.Message{Body: []byte(lines.Text()), ContentType: "application/json"}
		if _, err := c.Publish(context.Background(), os.Getenv("CONTRACT_TOPIC"), m); err != nil {
			fmt.Println("error", err)
		} else {
			fmt.Println("ok")
		}
	}
	return lines.Err()
}

func callHandler(ctx context.Context, id, count string, body io.Reader) error {
	query := url.Values{"id": {id}, "count": {count}}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, os.Getenv("CONTRACT_HANDLER_URL")+"?"+query.Encode(), body)
	if err != nil {
		return err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if bytes.HasPrefix(text, []byte("final")) {
		return client.Final(errors.New(string(text)))
	}
	if bytes.HasPrefix(text, []byte("snooze")) {
		return client.Snooze(time.Second)
	}
	if res.StatusCode != http.StatusOK {
		return errors.New(string(text))
	}
	return err
}

func snoozes(err error) bool {
	_, ok := errors.AsType[*api.SnoozeError](err)
	return ok
}
