// Puts the bytes of the chosen file into the confirmation's form, in hex. They take the place of the typed text.
"use strict";

const chooser = document.getElementById("chooser");
const { content, file } = chooser.form.elements;
const limit = Number(chooser.dataset.limit);

chooser.parentNode.hidden = false;
chooser.addEventListener("change", async () => {
  const [chosen] = chooser.files;
  content.disabled = Boolean(chosen);
  file.value = "";
  if (!chosen) return chooser.setCustomValidity("");
  if (chosen.size > limit) return chooser.setCustomValidity(`This file is larger than ${limit / 1024} KiB. Choose another.`);
  chooser.setCustomValidity("This file has not been read. Wait a moment, or choose it again.");
  const bytes = new Uint8Array(await chosen.arrayBuffer());
  if (chooser.files[0] !== chosen) return;
  file.value = Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  chooser.setCustomValidity("");
});
