// This comes first, as it changes the page's address.
import "./arrival";
import { mount } from "svelte";
import App from "./App.svelte";
import "./style.css";
import "./lists.css";
import "./charts.css";

const theme = localStorage.getItem("troop-theme");
if (theme) document.documentElement.dataset.theme = theme;

mount(App, { target: document.getElementById("app")! });
