"""Fine-tunes distilgpt2 with the Hugging Face Trainer. It pauses after each step until /tmp/finish exists."""

import pathlib
import sys
import time

import transformers
from transformers.trainer_utils import get_last_checkpoint

MODEL = "distilbert/distilgpt2"


class SlowSteps(transformers.TrainerCallback):
    def on_save(self, args, state, control, **kwargs):
        print(f"saved step {state.global_step}")
        while not pathlib.Path("/tmp/finish").exists() and "--hurry" not in sys.argv:
            time.sleep(0.1)


tokenizer = transformers.AutoTokenizer.from_pretrained(MODEL)
model = transformers.AutoModelForCausalLM.from_pretrained(MODEL)
for name, parameter in model.named_parameters():
    parameter.requires_grad = "ln_f" in name  # it keeps the optimizer's state small
tokens = tokenizer("Friends pool their machines.")["input_ids"]
checkpoint = get_last_checkpoint("out") if pathlib.Path("out").is_dir() else None
print(f"continuing from {checkpoint} with transformers {transformers.__version__}")
arguments = transformers.TrainingArguments("out", max_steps=2, save_steps=1, save_total_limit=1, report_to=[])
data = [{"input_ids": tokens, "labels": tokens}] * 8
transformers.Trainer(model, arguments, train_dataset=data, callbacks=[SlowSteps()]).train(checkpoint)
print("trained")
