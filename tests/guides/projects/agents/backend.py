"""The guide's application, with the pages, and with a route that serves the same agents without the broker."""

from agent import run_agent
from fastapi import Request
from fastapi.responses import StreamingResponse
from fastapi.staticfiles import StaticFiles

from server import app


@app.post("/direct")
async def direct(request: Request) -> StreamingResponse:
    return StreamingResponse(run_agent(await request.json()), media_type="text/event-stream")


app.mount("/pages", StaticFiles(directory="public"))
