package client

import (
	"context"
	"io"
	"net/http"
	"strconv"
)

// Backup requests a backup stream, which package backup reads. bytesPerSecond limits how fast the node reads its files; 0 is no limit.
func (c *Client) Backup(ctx context.Context, known []byte, bytesPerSecond int64) (io.ReadCloser, error) {
	res, _, err := c.do(ctx, request{
		method: http.MethodPost, path: "/v1/backup?bytesPerSecond=" + strconv.FormatInt(bytesPerSecond, 10),
		header: http.Header{"Content-Type": {"application/octet-stream"}}, body: known, repeatable: true,
	})
	if err != nil {
		return nil, err
	}
	return res.Body, nil
}
