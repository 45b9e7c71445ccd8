"""An agent of Pydantic AI and one of LangGraph. The tools call the test, which counts and delays them."""

import json
import os
from collections.abc import AsyncIterator
from typing import Any

import aiosqlite
import httpx
from fastapi.encoders import jsonable_encoder
from langchain_core.tools import tool
from langchain_openai import ChatOpenAI
from langgraph.checkpoint.sqlite.aio import AsyncSqliteSaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.types import Command, interrupt
from pydantic_ai import Agent, DeferredToolRequests, Tool
from pydantic_ai.ui.ag_ui import AGUIAdapter

http = httpx.AsyncClient(base_url=os.environ["TOOLS_URL"], timeout=None)


async def weather(chat: str) -> str:
    """Tells the weather."""
    return (await http.post("/weather", json={"chat": chat})).text


async def pay(chat: str) -> str:
    """Pays."""
    return (await http.post("/pay", json={"chat": chat})).text


pydantic_agent = Agent(
    "openai-chat:mock", output_type=[str, DeferredToolRequests], tools=[weather, Tool(pay, requires_approval=True)]
)


def build_graph() -> StateGraph:
    @tool("pay")
    async def pay_if_approved(chat: str) -> str:
        """Pays."""
        return await pay(chat) if interrupt("approval") == "yes" else "Denied."

    @tool("askCity")
    async def ask_city(chat: str) -> str:
        """Asks the page."""
        return interrupt("city")

    tools = [tool(weather), pay_if_approved, ask_city]
    model = ChatOpenAI(model="mock").bind_tools(tools)

    async def call_model(state: MessagesState) -> MessagesState:
        return {"messages": [await model.ainvoke(state["messages"])]}

    graph = StateGraph(MessagesState).add_node("model", call_model).add_node("tools", ToolNode(tools))
    return graph.add_edge(START, "model").add_conditional_edges("model", tools_condition).add_edge("tools", "model")


graph = build_graph()


async def run_graph(body: dict[str, Any]) -> AsyncIterator[str]:
    start = Command(**body["command"]) if body.get("command") else body["input"]
    # Both backends share the threads. Without autocommit, a run that is closed while it saves can leave the file locked.
    async with aiosqlite.connect(f"{body['config']['configurable']['thread_id']}.db", isolation_level=None) as database:
        saver = AsyncSqliteSaver(database)
        events = graph.compile(checkpointer=saver).astream(start, body["config"], stream_mode=["values", "messages"])
        async for name, data in events:
            yield f"event: {name}\ndata: {json.dumps(jsonable_encoder(data))}\n\n"


def run_agent(body: dict[str, Any]) -> AsyncIterator[str]:
    if "config" in body:
        return run_graph(body)
    adapter = AGUIAdapter(pydantic_agent, AGUIAdapter.build_run_input(json.dumps(body).encode()))
    return adapter.encode_stream(adapter.run_stream())
